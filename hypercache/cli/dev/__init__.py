"""``hypercache dev``: a local cluster in one terminal."""

from hypercache.cli.dev.command import dev

__all__ = ["dev"]
