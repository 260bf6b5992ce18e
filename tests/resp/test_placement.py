"""Command placement in a cluster: key slots, and splitting and joining multi-key commands."""

from binascii import crc_hqx

import msgspec
import pytest

from hypercache.resp import built_in_commands, placement
from hypercache.resp.replies import OK, array, bulk, error, integer, nil
from hypercache.slots import SLOTS, slot_of

TABLE = built_in_commands()


def request(text: str) -> list[bytes]:
    return text.encode().split()


def only_slot(text: str) -> int:
    arguments = request(text)
    entry = TABLE.resolve(arguments)
    assert entry is not None
    return placement.only_slot(entry, arguments)


@pytest.mark.parametrize(
    ("key", "slot"),
    [(b"123456789", 12739), (b"foo", 12182), (b"{user1000}.following", 3443), (b"user1000", 3443), (b"", 0)],
)
def test_slots_are_those_of_redis_cluster(key: bytes, slot: int) -> None:
    assert slot_of(key) == slot


@pytest.mark.parametrize("key", [b"foo{}bar", b"foo{bar", b"}foo{"])
def test_empty_or_unclosed_hash_tag_is_ignored(key: bytes) -> None:
    assert slot_of(key) == crc_hqx(key, 0) % SLOTS


def test_the_first_tag_counts() -> None:
    assert slot_of(b"foo{{bar}}zap") == slot_of(b"{bar")
    assert slot_of(b"foo{bar}{zap}") == slot_of(b"bar")


def test_a_command_whose_keys_share_a_slot_runs_there() -> None:
    slot = slot_of(b"a")
    assert only_slot("get {a}1") == slot
    assert only_slot("rename {a}1 {a}2") == slot
    assert only_slot("mset {a}1 x {a}2 y") == slot
    assert only_slot("bitop and {a}1 {a}2 {a}3") == slot


def test_a_command_with_keys_in_several_slots_or_none_has_no_slot() -> None:
    assert only_slot("rename a b") == -1
    assert only_slot("mget a b") == -1
    assert only_slot("dbsize") == -1


@pytest.mark.parametrize(
    ("keys", "whole", "lacking"),
    [((1, -1, 2), 5, 4), ((1, -2, 2), 6, 5), ((2, 5, 2), 9, None), ((1, -1, 1), 4, None), ((0, 0, 0), 1, None)],
)
def test_last_key_without_a_value_is_incomplete(keys: tuple[int, int, int], whole: int, lacking: int | None) -> None:
    entry = msgspec.structs.replace(TABLE.commands["mset"], keys=keys)
    assert placement.has_complete_key_groups(entry, whole)
    assert lacking is None or not placement.has_complete_key_groups(entry, lacking)


def test_values_are_not_taken_for_keys() -> None:
    assert only_slot("mset {a}1 {b} {a}2 {c}") == slot_of(b"a")
    assert only_slot("set {a}1 {b}") == slot_of(b"a")


def test_parts_keep_the_order_of_their_keys_and_carry_their_values() -> None:
    entry = TABLE.commands["mset"]
    primaries = [0] * SLOTS
    primaries[slot_of(b"a")], primaries[slot_of(b"b")], primaries[slot_of(b"c")] = 1, 2, 1
    parts = placement.split(entry, request("mset a 1 b 2 c 3"), primaries)
    assert parts[1].request == [b"mset", b"a", b"1", b"c", b"3"]
    assert parts[1].places == [0, 2]
    assert parts[2].request == [b"mset", b"b", b"2"]


def test_values_are_joined_in_request_order() -> None:
    parts = [placement.Part([], [2, 0]), placement.Part([], [1])]
    replies = [array([bulk(b"third"), bulk(b"first")]), array([nil(2)])]
    assert placement.join(TABLE.commands["mget"], parts, replies) == array([bulk(b"first"), nil(2), bulk(b"third")])


def test_counts_are_added_and_an_error_of_one_part_is_the_reply() -> None:
    parts = [placement.Part([], [0]), placement.Part([], [1])]
    assert placement.join(TABLE.commands["del"], parts, [integer(2), integer(1)]) == integer(3)
    assert placement.join(TABLE.commands["mset"], parts, [OK, OK]) == OK
    assert placement.join(TABLE.commands["mset"], parts, [OK, error("OOM x")]) == error("OOM x")


def test_only_per_key_commands_may_be_split() -> None:
    allowed = {name for name, entry in TABLE.commands.items() if entry.joiner and not name.startswith("hypercache.")}
    assert allowed == {"mget", "mset", "msetex", "del", "unlink", "exists", "touch"}
