"""``hypercache config``: check, show and convert settings."""

import os
import sys
from contextlib import suppress
from io import UnsupportedOperation
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click
import msgspec
from msgspec.structs import replace

from hypercache.cli.paths import HomePath
from hypercache.config import Reading, as_toml, read_settings
from hypercache.config.sections import masked_settings, secret_names
from hypercache.config.toml import as_data
from hypercache.errors import ConfigurationError
from hypercache.masking import masked_value
from hypercache.private_files import make_private

if TYPE_CHECKING:
    from collections.abc import Callable

_SETTINGS_OPTIONS: Final = (
    click.option("--config", "file", type=HomePath(), help="TOML file with the settings. [default: $HYPERCACHE_CONFIG]"),
    click.option("--set", "overrides", multiple=True, metavar="SECTION.KEY=VALUE", help="Override a setting."),
)


def settings_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options that `read` takes."""
    for option in reversed(_SETTINGS_OPTIONS):
        command = option(command)
    return command


def read(file: str | None, overrides: tuple[str, ...]) -> Reading:
    """Return the settings that a node would have on this machine. Raises ClickException if they are invalid."""
    reading = read_settings(file, overrides, environment=os.environ)
    for remark in reading.remarks:
        click.echo(remark, err=True)
    if reading.faults:
        raise click.ClickException("\n".join(reading.faults))
    return reading


@click.group()
def config() -> None:
    """Validate a configuration file, show the effective settings, or convert a redis.conf."""


@config.command()
@click.argument("file", type=HomePath())
@click.option(
    "--role",
    type=click.Choice(("node", "proxy", "storage"), case_sensitive=False),
    default="node",
    show_default=True,
    help="The role that will use the file.",
)
def validate(file: str, role: str) -> None:
    """Check a configuration FILE on this machine.

    Exits with 1 if a node could not start with it. The check reads the environment and the files that the settings name, so run
    it as the node's user. It covers the sections [plugins.NAME]. It does not check that ports are free, that servers are
    reachable, or what the factories of plug-ins require.
    """
    # Imported late: this loads all of a node's modules, which other commands do not need.
    from hypercache.net.reactor.interfaces import installed_reactor
    from hypercache.roles.settings.validation import validation_errors, validation_warnings

    reading = read_settings(file, environment=os.environ)
    errors = validation_errors(reading, role, installed_reactor())
    for line in (*reading.remarks, *errors):
        click.echo(line, err=True)
    if errors:
        raise SystemExit(1)
    for line in validation_warnings(reading, role):
        click.echo(f"warning: {line}", err=True)
    click.echo(f"{file}: OK")


@config.command()
@settings_options
@click.option("--json", "as_json", is_flag=True, help="JSON instead of TOML.")
@click.option(
    "--mask-secrets/--no-mask-secrets", "masks", default=True, help="Replace secrets by (redacted). [default: --mask-secrets]"
)
def show(file: str | None, overrides: tuple[str, ...], as_json: bool, masks: bool) -> None:
    """Show the effective settings and their origin.

    It masks both passwords, storage.url, the secrets of plug-ins, and the password and options of a URL in any other setting.
    A node refuses (redacted) as a secret.
    """
    reading = read(file, overrides)
    settings = masked_settings(reading.settings) if masks else reading.settings
    settings = replace(settings, plugins=replace(settings.plugins, sections=_plugin_values(reading, masks=masks)))
    if not masks:
        _make_output_private()
    if as_json:
        click.echo(msgspec.json.format(msgspec.json.encode(as_data(settings))).decode())
    else:
        click.echo(as_toml(settings, reading.origins), nl=False)


def _make_output_private() -> None:
    """Keep others from reading the file to which the shell has redirected standard output."""
    with suppress(UnsupportedOperation):
        make_private(sys.stdout.fileno())


def _plugin_values(reading: Reading, *, masks: bool) -> tuple[tuple[str, Any], ...]:
    """Return the effective settings of the installed plug-ins."""
    # Imported late, as in `validate`.
    from hypercache.framework._link_plugins import check_sections, installed_plugins, valid_classes
    from hypercache.framework.plugin import section_of

    settings = reading.settings.plugins
    installed, errors = installed_plugins(settings)
    classes = valid_classes(installed)
    try:
        check_sections(settings, classes, classes, may_be_others=bool(errors))
    except ConfigurationError as error:
        raise click.ClickException("\n".join(map(reading.placed, str(error).splitlines()))) from None
    return tuple(value for cls in classes for value in section_of(cls).shown(settings, masks=masks))


@config.command()
@click.argument("file", type=HomePath(path_type=Path))
@click.option("--json", "as_json", is_flag=True, help="JSON instead of TOML.")
@click.option("--users", type=HomePath(), help="Write the user lines to this new file, and use it as resp.users_file.")
@click.option(
    "--mask-secrets/--no-mask-secrets",
    "masks",
    default=None,
    callback=lambda _context, _option, masks: sys.stdout.isatty() if masks is None else masks,
    help="Replace the password by (redacted). [default: on a terminal]",
)
def convert(file: Path, users: str | None, as_json: bool, masks: bool) -> None:
    """Print the settings that correspond to a redis.conf or valkey.conf.

    It follows include, and keeps Redis' default snapshots. Directives without a counterpart are listed at the end, and counted on
    standard error. It refuses a file with a restriction of access that it cannot carry over. A file with user lines requires
    --users.
    """
    # Imported late, as in `validate`.
    from hypercache.cli import redis_conf

    try:
        result = redis_conf.convert(file, Path(users) if users else None)
    except ConfigurationError as error:
        raise click.ClickException(str(error)) from None
    except OSError as error:
        raise click.ClickException(f"{error.filename}: {error.strerror}") from None
    if masks:
        result.settings.update(
            {name: masked_value(each, is_secret=name in secret_names()) for name, each in result.settings.items()}
        )
    elif not result.settings.keys().isdisjoint(secret_names()):
        _make_output_private()
    if as_json:
        click.echo(
            msgspec.json.format(msgspec.json.encode({"settings": result.settings, "not_converted": result.remarks})).decode()
        )
        return
    click.echo(result.as_toml(), nl=False)
    if result.remarks:
        click.echo(f"directives not converted: {len(result.remarks)}; see the end of the output", err=True)
