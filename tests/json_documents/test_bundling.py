"""JSON is an ordinary plug-in: it gives way to an installed one. tests/public_api checks what it imports."""

import sys
from typing import TYPE_CHECKING

import hypercache.plugins
from hypercache.config import PluginSettings
from hypercache.plugin_loader import load_plugins
from tests.filters.test_bundling import OWN_ADD

if TYPE_CHECKING:
    from pathlib import Path

    import pytest


def loaded() -> tuple[int, bool, list[str]]:
    """Return the number of JSON commands, whether the module is declared, and the converters besides those of filters."""
    plugins = load_plugins(PluginSettings(strict=True))
    count = sum(each.name.startswith("json.") for each in plugins.commands)
    return count, "ReJSON" in plugins.modules, [each.name for each in plugins.converters if not each.name.startswith("MBbloom")]


def test_installed_plugin_replaces_the_commands_the_module_and_the_converter(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert loaded() == (25, True, ["ReJSON-RL"])
    (tmp_path / "zz_own.py").write_text(OWN_ADD.replace("bf.add", "json.set"))
    monkeypatch.setattr(hypercache.plugins, "__path__", [*hypercache.plugins.__path__, str(tmp_path)])
    try:
        assert loaded() == (1, False, [])
    finally:
        del sys.modules["hypercache.plugins.zz_own"], vars(hypercache.plugins)["zz_own"]
