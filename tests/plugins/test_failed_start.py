"""A plug-in that fails stops the start with one line, by default."""

import os
import sys

import pytest
import pytest_twisted

import hypercache.plugins
from hypercache import Node, listen
from hypercache.config import PluginSettings
from hypercache.errors import ConfigurationError, PluginError
from hypercache.plugin_loader import load_plugins
from tests.conftest import PATIENCE_SECONDS
from tests.harness.processes import Member, ProcessCluster

FAILS = "raise RuntimeError('no\\ndatabase')"


def factory(interface, method, *attributes):
    members = "".join(f"    {each}\n" for each in ("name = 'broken'", *attributes, f"def {method}(self, *arguments): {FAILS}"))
    return f"from hypercache.interfaces import {interface}\n@implementer(IPlugin, {interface})\nclass F:\n{members}plugin = F()"


NOT_LOADED = {
    "import": "import no_such_module",
    "syntax": "def (",
    "exception": FAILS,
    "exit": "raise SystemExit(0)",
    "empty": "",
    "audit observer": factory("IAuditObserver", "on_events"),
    "frame layer": factory("IFrameLayerFactory", "layer"),
    "name": factory("IAuthProviderFactory", "provider", "name = 'hmac'"),
}
STARTS = f"from hypercache import Plugin as P\nclass Broken(P):\n    def start(self): {FAILS}\ndel P"
MESSAGE = "class M(Message, frozen=True):\n    TYPE: ClassVar[int] = 0x90\n    PARTS = ()\n"
NOT_STARTED = {
    "class": (STARTS, {}),
    "handlers": (MESSAGE + factory("IMessageHandlerFactory", "handlers", "messages = (M,)"), {}),
    "store": (factory("IStorePluginFactory", "attach"), {}),
    "loader": (factory("ILoaderFactory", "loader"), {"loading.loader": "broken"}),
    "provider": (factory("IAuthProviderFactory", "provider"), {"security.auth": "broken"}),
    "authenticator": (factory("IClientAuthenticatorFactory", "authenticator"), {"resp.authenticators": "broken"}),
}


async def refusal(tmp_path, settings):
    node = Node({"node.data_dir": tmp_path / "data", **settings})
    try:
        with pytest.raises((ConfigurationError, PluginError)) as raised:
            await node.start()
    finally:
        await node.stop()
    (line,) = str(raised.value).splitlines()
    return line


@pytest.mark.parametrize("case", NOT_LOADED)
@pytest_twisted.ensureDeferred
async def test_plugin_that_is_not_loaded_stops_a_node_until_it_is_disabled(plugin_module, tmp_path, case):
    plugin_module("extra", NOT_LOADED[case])
    assert (await refusal(tmp_path, {})).endswith('add "extra" to plugins.disabled')
    for name in ("extra", "hypercache.plugins.extra"):
        assert not load_plugins(PluginSettings(disabled=(name,))).failed


@pytest.mark.medium
@pytest.mark.parametrize("case", NOT_STARTED)
@pytest_twisted.ensureDeferred
async def test_plugin_that_does_not_start_stops_a_node(plugin_module, tmp_path, case):
    source, settings = NOT_STARTED[case]
    plugin_module("extra", source)
    line = await refusal(tmp_path, settings)
    assert ("plug-in broken" in line, "failed" in line) == (True, True)
    assert await refusal(tmp_path, settings) == line, "the data directory must be unlocked"


@pytest.mark.parametrize("case", ["import", "frame layer", "name"])
@pytest_twisted.ensureDeferred
async def test_plugin_that_is_not_loaded_stops_a_program(plugin_module, case):
    plugin_module("extra", NOT_LOADED[case])
    with pytest.raises(PluginError, match=r"to plugins\.disabled$"):
        await (await listen("127.0.0.1:0")).stop()


def test_module_that_exists_twice_can_be_disabled(plugin_module):
    for directory in ("first", "second"):
        plugin_module("extra", "", directory)
    assert not load_plugins(PluginSettings(strict=True, disabled=("extra",))).failed


def test_folder_with_an_init_file_is_not_skipped_silently(plugin_module, tmp_path, monkeypatch):
    plugin_module("extra", STARTS).with_name("__init__.py").touch()
    monkeypatch.setattr(hypercache.plugins, "__path__", [])
    monkeypatch.setattr(sys, "path", [*sys.path, str(tmp_path / "first")])
    with pytest.raises(PluginError, match=r"extra .* must have no __init__\.py"):
        load_plugins(PluginSettings(strict=True))


def test_folder_that_cannot_be_read_is_not_skipped_silently(plugin_module, monkeypatch):
    plugin_module("extra", STARTS)
    monkeypatch.setattr(os, "access", lambda *_: False)  # root can read any folder
    with pytest.raises(PluginError, match="its folder cannot be read"):
        load_plugins(PluginSettings(strict=True))


@pytest.mark.medium
@pytest.mark.parametrize("name", ["file/audit.log", "loop"])
@pytest_twisted.ensureDeferred
async def test_audit_file_that_cannot_be_opened_stops_a_node(tmp_path, name):
    (tmp_path / "file").touch()
    (tmp_path / "loop").symlink_to("loop")
    assert "audit.file" in await refusal(tmp_path, {"audit.file": tmp_path / name})


@pytest.mark.parametrize("url", ["https://ada:hidden@logs/in", "syslog://ada:hidden//x@logs", "https://logs/in?token=hidden"])
@pytest_twisted.ensureDeferred
async def test_url_as_the_audit_file_is_refused_without_its_password(tmp_path, url):
    line = await refusal(tmp_path, {"audit.file": url})
    assert "hidden" not in line
    assert "is a URL" in line


@pytest.mark.trial
@pytest.mark.parametrize(
    ("role", "setting"), [("proxy", "proxy.workers=0"), ("proxy", "proxy.workers=1"), ("storage", "log.level=info")]
)
def test_plugin_that_does_not_start_stops_every_role(plugin_module, tmp_path, monkeypatch, role, setting):
    with ProcessCluster(tmp_path) as cluster:
        join = f"--join=127.0.0.1:{cluster.add().cluster_at}"
        monkeypatch.setenv("PYTHONPATH", str(plugin_module("extra", STARTS).parents[2]), prepend=os.pathsep)
        member = Member(tmp_path / role, 2, join, f"--set={setting}", role=role)
        try:
            assert member.process.wait(PATIENCE_SECONDS) == 1
        finally:
            member.kill()
    assert "the plug-in broken failed to start: RuntimeError: no database" in member.log.read_text()
