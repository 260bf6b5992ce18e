"""``hypercache plugins``: lists the plug-ins and their errors."""

import click
import msgspec
from twisted.internet.task import Clock

from hypercache.cli.settings import read, settings_options
from hypercache.config import PluginSettings
from hypercache.plugin_loader import PluginInfo, Plugins, complaint, load_plugins
from hypercache.plugin_loader.containment import contained
from hypercache.values.rdb_modules import Converters
from hypercache.wire import Schema


def known_schema() -> Schema:
    """Return the schema of the built-in and plug-in messages. Plug-ins that fail to load are reported on standard error."""
    return _installed().schema


def installed_converters() -> Converters:
    """Return the RDB converters of the plug-ins. Those that fail to load are reported on standard error."""
    return Converters(contained(_installed(), Clock()).converters)


def _installed() -> Plugins:
    plugins = load_plugins(PluginSettings(strict=False))
    for plugin in plugins.failed:
        click.echo(complaint(plugin), err=True)
    return plugins


@click.command("plugins")
@settings_options
@click.option("--json", "as_json", is_flag=True, help="JSON instead of text.")
def plugins_command(file: str | None, overrides: tuple[str, ...], as_json: bool) -> None:
    """List the installed plug-ins, their origin, and why any is not loaded.

    Exits with 1 if a plug-in fails to load.
    """
    settings = read(file, overrides).settings
    # List all of them, even if a strict node would refuse to start.
    plugins = load_plugins(msgspec.structs.replace(settings.plugins, strict=False))
    if as_json:
        listed = {"found": plugins.found, "disabled": plugins.disabled, "failed": plugins.failed}
        listed |= {"bundled": plugins.bundled} if plugins.bundled else {}
        click.echo(msgspec.json.format(msgspec.json.encode(listed)).decode())
    else:
        click.echo(as_text(plugins), nl=False)
    raise SystemExit(1 if plugins.failed else 0)


def as_text(plugins: Plugins) -> str:
    """Format the list: two lines per plug-in, and a third with the error of a failed one."""
    lines: list[str] = []
    groups = {"used": plugins.found, "bundled": plugins.bundled, "disabled": plugins.disabled, "FAILED": plugins.failed}
    for state, group in groups.items():
        for plugin in group:
            interface = f"  {plugin.interface}" if plugin.interface else ""
            lines += [f"{state}  {plugin.name}{interface}{_origin(plugin)}", f"    {plugin.module}  {plugin.file}"]
            if plugin.reason:
                lines.append(f"    {plugin.reason}")
    return "\n".join([*(lines or ["No plug-ins are installed."]), ""])


def _origin(plugin: PluginInfo) -> str:
    return f"  {plugin.distribution} {plugin.version}" if plugin.distribution else ""
