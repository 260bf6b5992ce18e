"""The image, the chart and the Compose file in containers (docs/internals/testing.md#pods)."""
