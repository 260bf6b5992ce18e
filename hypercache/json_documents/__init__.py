"""JSON documents: the bundled plug-in behind ``JSON.*`` (docs/guide/json.md).

A document is a blob that holds compact JSON text. This package uses only the interfaces that docs/guide/plugins.md offers to every
plug-in.
"""
