"""The filters are ordinary plug-ins: they give way to installed plug-ins. tests/public_api checks what they import."""

import json
import sys
from typing import TYPE_CHECKING

from click.testing import CliRunner

import hypercache.plugins
from hypercache.cli import main
from hypercache.config import PluginSettings
from hypercache.plugin_loader import load_plugins
from tests.filters.clients import COMMANDS
from tests.test_layers import ROOT

if TYPE_CHECKING:
    from pathlib import Path

    import pytest

OWN_ADD = """
from hypercache.resp.table import command

add = command("bf.add", 3, "write", keys=(1, 1, 1), group="own")(lambda session, args: b"+OWN\\r\\n")
"""


def filter_commands(settings: PluginSettings) -> set[str]:
    return {each.name for each in load_plugins(settings).commands if each.group in ("bf", "cf")}


def test_only_the_bundled_modules_import_the_filters() -> None:
    files = (ROOT / "hypercache").rglob("*.py")
    users = {file.name for file in files if file.parent.name != "filters" and "hypercache.filters" in file.read_text()}
    assert users == {"bundled_bloom.py", "bundled_cuckoo.py"}


def test_all_commands_are_loaded_by_default_and_listed_as_bundled() -> None:
    assert filter_commands(PluginSettings()) == {each.name for each in COMMANDS}
    assert len(COMMANDS) == 25
    listed = json.loads(CliRunner().invoke(main, ["plugins", "--json"]).output)
    assert (listed["found"], [each["name"] for each in listed["bundled"]][:2]) == ([], ["bundled_bloom", "bundled_cuckoo"])


def test_settings_disable_a_family_or_one_command() -> None:
    names = filter_commands(PluginSettings(disabled=("bundled_bloom", "cf.debug")))
    assert names == {each.name for each in COMMANDS if each.group == "cf"} - {"cf.debug"}


def test_installed_plugin_replaces_the_family_whose_name_it_uses(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "zz_own.py").write_text(OWN_ADD)
    monkeypatch.setattr(hypercache.plugins, "__path__", [*hypercache.plugins.__path__, str(tmp_path)])
    try:
        plugins = load_plugins(PluginSettings(strict=True))
    finally:
        del sys.modules["hypercache.plugins.zz_own"], vars(hypercache.plugins)["zz_own"]
    assert [(each.name, each.group) for each in plugins.commands if each.name.startswith("bf.")] == [("bf.add", "own")]
    assert {each.name for each in plugins.bundled} & {"bundled_bloom", "bundled_cuckoo"} == {"bundled_cuckoo"}
    assert "bf" not in plugins.modules
    assert [each.reason for each in plugins.disabled] == ["hypercache.plugins.zz_own has its own bf.add"]
