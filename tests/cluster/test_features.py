"""Feature gates: members that disable a feature, and commands that are refused as a result."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from hypercache.cluster.control.features import FEATURES, FeatureGate, unsupported_features
from hypercache.cluster.nodes.members import CAPABILITIES
from hypercache.cluster_state.state import ControlState, Member, MemberState, NodeKind
from hypercache.framework._admission import PLUGIN_CAPABILITIES
from hypercache.resp import Session, built_in_commands
from hypercache.resp.replies import OK
from hypercache.resp.table import command
from hypercache.resp.typed import changed, own, stored
from hypercache.values.hashes import Hash
from hypercache.wire import Capability
from tests.resp.exchange import EngineClient

FIRST_RELEASE = int(Capability.STAMPS | Capability.MULTIPLEXING | Capability.TRACING | Capability.SIGNING)
# These clusters have committed no level.
BY_LEVEL = {
    "METADATA",
    "BACKUPS",
    "SPLICES",
    "EXTERNAL_REPLICAS",
    "REMOTES",
    "IMPORT_GUARDS",
    "RELOCATIONS",
    "RESENT_WRITES",
    "STREAM_NUMBERS",
    "STORE_LIMITS",
    "ORIGINS",
    "FORWARDED_WAITS",
    "FLUSH_REPORTS",
    "STREAM_CLAIMS",
    "STREAM_NODES",
}
REFUSED = b"-ERR data types other than strings are not supported by cluster member old (2); finish the upgrade first\r\n"


def cluster(*others: Member) -> ControlState:
    return ControlState(members={each.node_id: each for each in (Member(1, "", capabilities=CAPABILITIES), *others)})


def old(node_type: int = NodeKind.CACHE, state: MemberState = MemberState.UP) -> Member:
    return Member(2, "", node_type, state, FIRST_RELEASE, "old")


def in_mixed_cluster(client: EngineClient) -> EngineClient:
    client.server.set_unsupported(unsupported_features(cluster(old()), 1))
    return client


@pytest.mark.parametrize(
    ("member", "expected"),
    [
        (Member(2, "", capabilities=CAPABILITIES), set()),
        (old(), set(FEATURES)),
        (old(state=MemberState.DOWN), set(FEATURES)),
        (
            old(NodeKind.STORAGE),
            {"TYPES", "FIELDS", "FIELD_OPTIONS", "RECENT_DUMPS", "STREAM_REFERENCES", "TAGS", "USERS", "BLOBS"},
        ),
        (old(NodeKind.PROXY), {"DATABASE_MAP", "UNSHARDED", "DATABASE_RULES", "USERS"}),
        (Member(2, "", extended=False), set()),
        (Member(1, "", capabilities=FIRST_RELEASE), set()),
    ],
    ids=["current", "old", "old and down", "old storage node", "old proxy", "base peer", "own previous run"],
)
def test_old_members_disable_the_features_of_their_node_type(member: Member, expected: set[str]) -> None:
    assert set(unsupported_features(cluster(member), 1)) == expected | BY_LEVEL


def test_a_missing_backup_feature_keeps_commands_compiled() -> None:
    server = EngineClient().server
    server.core = SimpleNamespace()
    for feature in ("BACKUPS", "SPLICES", "METADATA", "EXTERNAL_REPLICAS", "RELOCATIONS", "STREAM_NUMBERS", "TYPES"):
        server.set_unsupported({feature: "ERR too new"})
        assert server.core.lacks_features is (feature == "TYPES")


def test_the_gate_reports_and_logs_each_change_once(log_lines: list[str]) -> None:
    gate, changes = FeatureGate(1), []
    gate.changed.subscribe(lambda unsupported: changes.append(set(unsupported)))
    for state in (cluster(), cluster(old(NodeKind.PROXY)), cluster(old(NodeKind.PROXY)), cluster()):
        gate.update(state)
    assert changes == [{"DATABASE_MAP", "UNSHARDED", "DATABASE_RULES", "USERS", *BY_LEVEL}, BY_LEVEL]
    assert log_lines == [
        "feature disabled: unsharded stores are not supported by cluster member old (2); finish the upgrade first",
        "feature disabled: database mappings are not supported by cluster member old (2); finish the upgrade first",
        "feature disabled: ACL database rules are not supported by cluster member old (2); finish the upgrade first",
        "feature disabled: ACL users are not supported by cluster member old (2); finish the upgrade first",
        "feature enabled: all members support unsharded stores",
        "feature enabled: all members support database mappings",
        "feature enabled: all members support ACL database rules",
        "feature enabled: all members support ACL users",
    ]


@pytest.mark.parametrize(
    "line",
    [
        "HSET k f v",
        "HINCRBY k f 1",
        "RPUSH k v",
        "SADD k v",
        "ZADD k 1 v",
        "GEOADD k 1 1 v",
        "XADD k * f v",
        "XGROUP CREATE k g $ MKSTREAM",
        "SUNIONSTORE k set",
        "ZUNIONSTORE k 1 set",
        "SMOVE set k 1",
        "SREM set 1",
        "SORT set STORE k",
        "GEORADIUS geo 1 1 1 km STORE k",
    ],
)
def test_a_typed_write_is_refused_alone_in_a_transaction_and_in_a_script(line: str) -> None:
    client, words = EngineClient(), line.split()
    client.run("SADD", "set", 1, 2)
    client.run("GEOADD", "geo", 1, 1, "v")
    in_mixed_cluster(client)
    assert client.run(*words) == REFUSED
    replies = client.raw(f"MULTI\r\nSET other v\r\n{line}\r\nEXEC\r\n".encode())
    assert replies.startswith(b"+OK\r\n+QUEUED\r\n" + REFUSED + b"-EXECABORT")
    assert client.run("EVAL", "return redis.pcall(unpack(ARGV))", 0, *words) == REFUSED
    assert client.run("EXISTS", "k", "other") == b":0\r\n"
    client.server.set_unsupported({})
    assert not client.run(*words).startswith(b"-")


def test_strings_and_reads_are_not_refused() -> None:
    client = EngineClient()
    client.run("SADD", "set", 1)
    in_mixed_cluster(client)
    for line in ("SET s v", "PFADD p v", "SETBIT b 1 1", "SMEMBERS set", "SORT set", "GEORADIUS geo 1 1 1 km", "DEL set"):
        assert not client.run(*line.split()).startswith(b"-"), line


def test_restore_is_refused_by_the_type_of_its_payload() -> None:
    client = EngineClient()
    client.raw(b"SET string v\r\nHSET hash f v\r\n")
    string, typed = (client.run("DUMP", key).partition(b"\r\n")[2][:-2] for key in ("string", "hash"))
    in_mixed_cluster(client)
    assert client.run("RESTORE", "a", 0, string) == OK
    assert client.run("RESTORE", "b", 0, typed) == REFUSED


@pytest.mark.parametrize("line", ["FUNCTION LOAD code", "FUNCTION DELETE name", "FUNCTION FLUSH", "FUNCTION RESTORE dump"])
def test_function_libraries_cannot_be_changed(line: str) -> None:
    assert in_mixed_cluster(EngineClient()).run(*line.split()).startswith(b"-ERR function libraries are not supported")


@pytest.mark.parametrize("way", ["own", "changed", "stored"])
def test_plugin_command_without_a_declared_feature_is_refused_too(way: str) -> None:
    @command("test.write", 2, "write", keys=(1, 1, 1), group="test")
    def write(session: Session, args: list[bytes]) -> bytes:
        value = Hash([(b"f", b"v")])
        if way == "own":
            own(session, args[1], Hash)
        elif way == "changed":
            changed(session, args[1], value, "g", "", None)
        else:
            stored(session, args[1], value, "g", "test")
        return OK

    client = in_mixed_cluster(EngineClient(table=built_in_commands().extended([write])))
    assert client.run("test.write", "k") == REFUSED
    assert client.run("EXISTS", "k") == b":0\r\n"


def test_built_in_capabilities_do_not_use_plugin_bits():
    assert not set(Capability) & PLUGIN_CAPABILITIES
