"""The subcommands that move data in and out."""

from hypercache.cli.backup import backup, export, restore
from hypercache.cli.importing import import_

__all__ = ["backup", "export", "import_", "restore"]
