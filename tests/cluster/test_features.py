"""Feature gates: commands that are refused below a feature level, and the bits that the previous release checks."""

import pytest

from hypercache.cluster.control.features import Feature, FeatureGate
from hypercache.cluster.nodes.members import CAPABILITIES
from hypercache.cluster_state.state import ControlState
from hypercache.framework._admission import PLUGIN_CAPABILITIES
from hypercache.releases import FEATURE_LEVEL
from hypercache.resp import Session, built_in_commands
from hypercache.resp.replies import OK
from hypercache.resp.table import command
from hypercache.wire import Capability
from tests.resp.exchange import EngineClient

REFUSED = b"-ERR too new\r\n"


def test_the_gate_reports_each_change_once_and_ignores_replayed_levels(monkeypatch: pytest.MonkeyPatch) -> None:
    features = {"WIDGETS": Feature("widgets", FEATURE_LEVEL), "GADGETS": Feature("gadgets", FEATURE_LEVEL - 1)}
    monkeypatch.setattr("hypercache.cluster.control.features.FEATURES", features)
    gate, changes = FeatureGate(FEATURE_LEVEL - 1), []
    gate.changed.subscribe(changes.append)
    assert set(gate.unsupported) == {"WIDGETS"}
    for level in (0, FEATURE_LEVEL - 1, FEATURE_LEVEL, FEATURE_LEVEL):
        gate.update(ControlState(feature_level=level))
    assert changes == [{}]


def test_a_gated_command_is_refused_alone_in_a_transaction_and_in_a_script() -> None:
    @command("test.widget", 2, "write", keys=(1, 1, 1), group="test", wants=lambda request: "WIDGETS")
    def widget(session: Session, args: list[bytes]) -> bytes:
        return OK

    client = EngineClient(table=built_in_commands().extended([widget]))
    client.server.set_unsupported({"WIDGETS": "ERR too new"})
    assert client.run("test.widget", "k") == REFUSED
    replies = client.raw(b"MULTI\r\nSET other v\r\ntest.widget k\r\nEXEC\r\n")
    assert replies.startswith(b"+OK\r\n+QUEUED\r\n" + REFUSED + b"-EXECABORT")
    assert client.run("EVAL", "return redis.pcall('test.widget', 'k')", 0) == REFUSED
    client.server.set_unsupported({})
    assert client.run("test.widget", "k") == OK


def test_a_member_announces_the_bits_of_release_0_7() -> None:
    # Without one of them, a member of that release would disable features during a rolling upgrade.
    assert CAPABILITIES == 0x6FF8


def test_built_in_capabilities_do_not_use_plugin_bits():
    assert not set(Capability) & PLUGIN_CAPABILITIES
