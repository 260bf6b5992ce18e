"""The question before a command discards data."""

import sys
from typing import Final

import click

YES_OPTION: Final = click.option("--yes", "-y", is_flag=True, help="Do not ask for confirmation.")


def confirm_loss() -> None:
    """Ask whether to accept the loss that the caller has described. Raises a click exception unless the user agrees."""
    if not sys.stdin.isatty():
        raise click.ClickException("nothing was changed; pass --yes to accept this loss")
    click.confirm("This cannot be undone. Continue?", abort=True, err=True)
