"""The default level, changes of a level, and the levels of a standby's stores."""

import pytest
from msgspec.structs import replace

from hypercache.cluster_state.commands import ChangeRemote, Code, CopyFromRemote, CreateStore, DropStore, SetLevel
from hypercache.cluster_state.remotes import definitions_of
from hypercache.cluster_state.report import GroupStatus, status_report
from hypercache.cluster_state.state import Level, Remote, Role, Sharding, decode_state, encode_state
from tests.cluster_state.test_sharding import cluster

NAMES = ("default", "db1", "db2", "fast", "sure")


def with_stores(level: int = 8):
    plane = cluster(3, level)
    for command in (
        CreateStore("sure", "async", has_default_level=True),
        CreateStore("fast", "async"),
        CreateStore("bank", "raft"),
    ):
        assert plane.code(command) is Code.OK
    return plane


def async_among(plane) -> list[str]:
    return [name for name in NAMES if plane.state.level_of(name) is Level.ASYNC]


@pytest.mark.parametrize(("level", "names"), [(7, NAMES), (8, ("fast",))])
def test_quorum_is_the_default_from_level_8(level: int, names: tuple[str, ...]) -> None:
    assert async_among(with_stores(level)) == list(names)


@pytest.mark.parametrize(
    "options", [{}, {"sharding": Sharding.ON}, {"eviction": "lru", "replicas": 5}, {"resolver": "later-stamp"}]
)
def test_creating_and_dropping_a_store_is_the_same_at_both_levels(options) -> None:
    fast, sure = cluster(3, 8), cluster(3, 8)
    assert fast.code(CreateStore("new", "async", **options)) is sure.code(CreateStore("new", "quorum", **options)) is Code.OK
    assert sure.state == replace(fast.state, stores={"new": replace(fast.state.stores["new"], level=Level.QUORUM)})
    assert fast.code(DropStore("new")) is sure.code(DropStore("new")) is Code.OK
    assert fast.state == sure.state


@pytest.mark.parametrize("name", ["default", "db2", "sure"])
def test_a_change_of_the_level_changes_nothing_else(name: str) -> None:
    plane = with_stores()
    before = plane.state
    assert plane.code(SetLevel(name, "async")) is Code.OK
    assert set(async_among(plane)) == {"fast", name}
    assert decode_state(encode_state(plane.state)) == plane.state
    report = status_report(plane.state, GroupStatus(1))
    assert {each["name"] for each in report["stores"] + report["database_limits"] if each["level"] == "async"} == {"fast", name}
    assert plane.code(SetLevel(name, "quorum")) is plane.code(SetLevel(name, "quorum")) is Code.OK
    assert plane.state == replace(before, version=before.version + 2)


@pytest.mark.parametrize(
    ("level", "name", "wanted", "code"),
    [
        (7, "fast", "quorum", Code.UNSUPPORTED),
        (8, "bank", "quorum", Code.UNSUPPORTED),
        (8, "sure", "raft", Code.UNSUPPORTED),
        (8, "default", "raft", Code.UNSUPPORTED),
        (8, "sure", "safe", Code.INVALID),
        (8, "none", "async", Code.UNKNOWN),
    ],
)
def test_other_changes_are_refused(level: int, name: str, wanted: str, code: Code) -> None:
    assert with_stores(level).code(SetLevel(name, wanted)) is code


def copy(source, standby, stores: tuple[str, ...] = ()) -> None:
    definitions = definitions_of(source.state, Remote("dr", 1, Role.SOURCE, (), stores), 3)
    assert {each.level for each in definitions.stores} == {Level.ASYNC}, "0.7.0 refuses any other"
    if not standby.state.remotes:
        assert standby.code(ChangeRemote("dr", None, Remote("dr", 1, Role.STANDBY, (), stores))) is Code.OK
    assert standby.code(CopyFromRemote("dr", 1, definitions)) is Code.OK


def test_a_standby_follows_the_levels_of_its_source() -> None:
    source, standby = with_stores(), cluster(3, 8)
    for name, level in (("db1", "async"), ("sure", "async"), ("fast", "quorum"), ("db1", "quorum")):
        assert source.code(SetLevel(name, level)) is Code.OK
        copy(source, standby)
        assert async_among(standby) == async_among(source)
        assert standby.code(SetLevel(name, level)) is Code.UNSUPPORTED
    assert standby.code(CreateStore("own", "quorum")) is Code.UNSUPPORTED


def test_a_standby_keeps_the_levels_of_its_own_databases() -> None:
    standby = cluster(3, 8)
    assert standby.code(SetLevel("db2", "async")) is Code.OK
    copy(with_stores(), standby, ("db1", "fast"))
    assert async_among(standby) == ["db2", "fast"]


@pytest.mark.parametrize(("source", "standby", "names"), [(7, 8, ()), (8, 7, NAMES)])
def test_a_standby_has_its_own_default_while_the_feature_levels_differ(source: int, standby: int, names: tuple[str, ...]) -> None:
    plane = cluster(3, standby)
    copy(with_stores(source), plane)
    assert async_among(plane) == list(names)
