"""A plug-in keeps a name that a later release has given to a built-in command or policy."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from hypercache.config import PluginSettings
from hypercache.plugin_loader import load_plugins, log_plugins
from hypercache.plugin_loader.commands import checked_command
from hypercache.plugin_loader.validation import REPLACEABLE_NAMES
from hypercache.resp import built_in_commands
from hypercache.resp.replies import bulk
from hypercache.store.eviction import code_of
from tests.resp.exchange import EngineClient

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

POLICY = """
@implementer(IPlugin, IEvictionPolicy)
class Mine:
    name, evicts, volatile_only, counts_uses = "s3fifo", True, False, False

    def score(self, candidate):
        return 7

policy = Mine()
"""


@pytest.mark.parametrize("name", sorted(REPLACEABLE_NAMES["IRESPCommand"]))
def test_command_replaces_the_built_in_with_a_warning(name: str, plugin_module: Callable[..., Path], log_lines: list[str]) -> None:
    plugin_module("mine", f"mine = command({name!r}, 2, 'readonly', keys=(1, 1, 1), group='mine')(lambda *_: bulk(b'mine'))")
    plugins = load_plugins(PluginSettings(strict=True))
    log_plugins(plugins)
    client = EngineClient(table=built_in_commands().extended(map(checked_command, plugins.commands)))
    assert client.run(name, "k") == bulk(b"mine")
    assert any(f"the plug-in {name} replaces the built-in" in line for line in log_lines)


def test_policy_replaces_the_built_in(plugin_module: Callable[..., Path]) -> None:
    plugin_module("mine", POLICY)
    policy = load_plugins(PluginSettings(strict=True)).policies["s3fifo"]
    assert (type(policy).__name__, code_of(policy)) == ("Mine", 0)
