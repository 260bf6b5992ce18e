"""A store plug-in that raises harms only itself."""

from types import SimpleNamespace
from typing import Any

import pytest
from twisted.logger import capturedLogs, formatEvent

from hypercache.errors import CommandError
from hypercache.listeners import Listeners
from hypercache.store_plugins import state_of
from tests.resp.exchange import EngineClient
from tests.store_plugins.mirror import MirrorFactory, PluginNode


def test_failing_observer_is_reset_with_backoff_and_the_other_plugin_continues():
    node = PluginNode(faulty=MirrorFactory(b"a:"), mirror=MirrorFactory(b"a:"))
    faulty = node.state("faulty")
    faulty.poison = b"a:2"
    assert node.run("MSET", "a:1", 1, "a:2", 2) == b"+OK\r\n"
    with capturedLogs() as logs:
        for _ in range(100):
            node.host.maintain()
            node.wait(100)
    assert formatEvent(logs[0]) == "keys_changed of the plug-in faulty failed"
    assert 4 <= faulty.calls.count("reset") <= 7
    assert len(node.state().current()) == 2
    with pytest.raises(CommandError, match="TRYAGAIN the plug-in 'faulty' failed to process a key"):
        faulty.current()
    node.run("DEL", "a:2")
    node.wait(60_000)
    assert faulty.current() == {b"a:1": b"1"}


def test_failing_attach_ends_its_subscriptions():
    class Failing(MirrorFactory):
        def attach(self, store: Any) -> None:
            self.mirror = super().attach(store)
            raise KeyError("bug")

    failing = Failing(b"a:")
    node = PluginNode(mirror=MirrorFactory(b"a:"), faulty=failing)
    with capturedLogs() as logs, pytest.raises(CommandError, match="'faulty' failed to start"):
        node.state("faulty")
    node.run("SET", "a:1", 1)
    node.host.maintain()
    assert (node.state().values, failing.mirror.calls, len(logs)) == ({b"a:1": b"1"}, [], 1)


@pytest.mark.parametrize("factor", [None, -1, 0.5, "x"])
def test_invalid_memory_report_is_logged_and_ignored(factor):
    node = PluginNode(mirror=MirrorFactory(b""))
    node.run("SET", "k", 1)
    node.state().bytes_per_key = 1000
    node.host.maintain()
    node.state().bytes_per_key = factor
    with capturedLogs() as logs:
        node.host.maintain()
    assert (node.session.store.plugin_bytes(), len(logs)) == (1000, 1)


def test_missing_state_is_an_error_reply():
    with pytest.raises(CommandError, match="only cache nodes"):
        state_of(EngineClient().session, "mirror")
    with pytest.raises(CommandError, match="'other' is not loaded"):
        PluginNode().state("other")


def test_tasks_run_in_steps_and_a_failing_one_ends_alone():
    node = PluginNode(mirror=MirrorFactory(b"a:"))
    done: list[int] = []
    node.state().store.run_in_steps(done.append(1 // 0) for _ in range(5))
    node.state().store.run_in_steps(done.append(number) for number in range(100))
    with capturedLogs() as logs:
        node.wait(1)
    assert [formatEvent(each) for each in logs] == ["run_in_steps of the plug-in mirror failed"]
    assert 0 < len(done) < 100
    for _ in range(10):
        node.wait(1)
    assert done == list(range(100))


@pytest.mark.parametrize(("method", "kind"), [("reset", "generator"), ("reset", "coroutine"), ("keys_changed", "coroutine")])
def test_observer_that_would_never_run_counts_as_failed(method, kind):
    def generator(*keys):
        yield

    async def coroutine(*keys):
        pass

    node = PluginNode(mirror=MirrorFactory(b""))
    setattr(node.state(), method, generator if kind == "generator" else coroutine)
    node.run("SET", "k", 1)
    node.state().subscription.restart()
    with capturedLogs() as logs, pytest.raises(CommandError, match="failed to process a key"):
        node.state().current()
    assert "must be an ordinary function" in str(logs[0]["log_failure"].value)


def test_catch_up_without_yield_from_is_logged():
    node = PluginNode(mirror=MirrorFactory(b""))
    with capturedLogs() as logs:
        node.state().current()
        node.host.maintain()
        assert logs == []
        node.state().subscription.catch_up()
        node.host.maintain()
    assert [formatEvent(each) for each in logs] == ["catch_up of the plug-in mirror has no effect without yield from"]


def test_repeated_failure_is_logged_once_per_interval():
    node = PluginNode(mirror=MirrorFactory(b""))
    node.state().bytes_per_key = None
    with capturedLogs() as logs:
        for _ in range(150):
            node.host.maintain()
            node.wait(100)
    assert len(logs) == 2


def test_names_of_the_wrong_type_are_refused():
    node = PluginNode(mirror=MirrorFactory(b""))
    node.run("HSET", "k", "f", "v")
    with pytest.raises(TypeError, match="list of bytes"):
        node.state().store.read_hash(b"k", ["f"])
    with pytest.raises(TypeError, match="must be a str"):
        node.state().store.read_blob(b"k", b"ReJSON-RL")


def test_state_is_unusable_while_its_metadata_callback_fails():
    entries = {b"bad": b""}

    class State:  # without a declared interface
        def metadata_changed(self, given):
            self.sizes = {name: int(value) for name, value in given.items()}

    metadata = SimpleNamespace(on_change=Listeners(), entries=lambda store, plugin: entries)
    node = PluginNode(metadata=metadata, faulty=SimpleNamespace(attach=lambda store: State()), mirror=MirrorFactory(b""))
    with capturedLogs() as logs, pytest.raises(CommandError, match="'faulty' failed to process an entry"):
        node.state("faulty")
    assert (len(logs), node.state().current()) == (1, {})
    entries[b"bad"] = b"1"
    assert node.state("faulty").sizes == {b"bad": 1}
