"""Click parameter type for file paths, with ``~`` expansion."""

from typing import Any

import click

from hypercache.config.saved_text import at_home


class HomePath(click.Path):
    """A path in which ``~`` is expanded. Shells do not expand it in ``--ca=~/ca.pem``."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Return the path."""
        return super().convert(at_home(value) if isinstance(value, str) else value, param, ctx)
