"""Detection of the missing keys that a batch of commands needs."""

import pytest

from hypercache.resp import built_in_commands
from hypercache.resp.table import Needs
from hypercache.storage_tier.loading.missing import missing_keys
from tests.store.stores import NOW, make

TABLE = built_in_commands()


def missing(*lines: str, least: Needs = Needs.KEY) -> list[bytes]:
    """Return the missing keys for a store that has the key ``held`` and the expired key ``late``."""
    store = make()
    store.put(b"held", b"value")
    store.put(b"late", b"value", NOW + 1)
    store.advance(NOW + 1)
    requests = [line.encode().split() for line in lines]
    entries = [TABLE.resolve(request) for request in requests]
    assert all(entries)
    return missing_keys(store, entries, requests, least)  # type: ignore[arg-type]


def test_missing_and_expired_keys_are_listed_once_in_order() -> None:
    assert missing("get b", "mget held a late b", "get held") == [b"b", b"a", b"late"]


@pytest.mark.parametrize(
    "line", ["set a v", "set a v ex 5", "setex a 5 v", "psetex a 5 v", "mset a v b v", "ping", "dbsize", "scan 0"]
)
def test_blind_writes_and_keyless_commands_need_no_keys(line: str) -> None:
    assert missing(line) == []


@pytest.mark.parametrize(
    "line",
    ["set a v nx", "set a v XX", "set a v get", "set a v keepttl", "set a v ex 5 nx", "incr a", "append a v", "del a", "exists a"],
)
def test_commands_that_depend_on_the_old_value_need_the_key(line: str) -> None:
    assert missing(line) == [b"a"]


def test_value_only_mode_skips_existence_checks_and_deletions() -> None:
    assert missing("exists a", "del b", "ttl c", "setnx d v", "touch e", "persist f", least=Needs.VALUE) == []
    assert missing("get a", "strlen b", "incr c", "set d v get", "move e 1", "object encoding f", least=Needs.VALUE) == [
        b"a",
        b"b",
        b"c",
        b"d",
        b"e",
    ]


def test_keys_written_earlier_in_the_batch_are_not_missing() -> None:
    assert missing("set a v", "get a", "mset b v c v", "mget b c d") == [b"d"]
    assert missing("get a", "set a v") == [b"a"]
    assert missing("set a v nx", "get a") == [b"a"]
    assert missing("set a v", "set a v nx") == []


def test_the_keys_of_subcommands_are_found() -> None:
    assert missing("object encoding a") == [b"a"]
