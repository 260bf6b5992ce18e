"""The image, the chart and the Compose file in containers (docs/internals/testing.md#pods).

The tests change neither the machine's network nor its cgroups. ``build/pods`` caches the base images, the wheels and the image.
The logs are in ``containers/`` of a test's temporary folder.
"""
