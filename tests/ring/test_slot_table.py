"""The consistent-hashing slot table: deterministic, proportional to weights, and with minimal movement."""

import json
import random
import tracemalloc
from itertools import chain, pairwise, product, repeat
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
import xxhash
from hypothesis import given, settings
from hypothesis import strategies as st

from hypercache.limits import VNODES_COUNT
from hypercache.ring import RingMember, SlotTable, difference, node_hash
from hypercache.ring.table import SlotPositions, _walk, positions_of
from hypercache.slots import SLOTS, Placement, flags_of, spread_over_zones
from tests.ring import second_ring

if TYPE_CHECKING:
    from collections.abc import Iterator

VECTORS = json.loads((Path(__file__).parent / "vectors.json").read_text())

node_ids = st.integers(1, (1 << 64) - 1)
some_slots = st.lists(st.integers(0, SLOTS - 1), min_size=1, max_size=5)
weights = st.dictionaries(node_ids, st.integers(1, 40), min_size=1, max_size=8)


def members_of(weights: dict[int, int]) -> list[RingMember]:
    return [RingMember(node_id, vnodes) for node_id, vnodes in weights.items()]


def some_members(rng: random.Random, count: int, vnodes: int = VNODES_COUNT) -> list[RingMember]:
    return [RingMember(rng.randrange(1, 1 << 64), vnodes) for _ in range(count)]


def test_a_nodes_hash_is_the_xxh64_of_its_id() -> None:
    assert node_hash(1) == xxhash.xxh64(bytes(7) + b"\x01", seed=0).intdigest()


@pytest.mark.parametrize("vector", VECTORS, ids=lambda vector: vector["what"])
def test_the_table_is_that_of_the_fixed_vectors(vector: dict[str, object]) -> None:
    members = [RingMember(int(node_id), vnodes) for node_id, vnodes in vector["members"]]  # type: ignore[attr-defined]
    table = SlotTable.of(members, vector["length"])  # type: ignore[arg-type]
    digest = xxhash.xxh64()
    for replicas in table.lists:
        digest.update(b"".join(node.to_bytes(8, "big") for node in replicas) + b"\n")
    for slot, replicas in vector["lists"].items():  # type: ignore[attr-defined]
        assert table.lists[int(slot)] == tuple(int(node) for node in replicas)
    assert f"{digest.intdigest():016x}" == vector["digest"]


@pytest.mark.medium
@given(st.sampled_from(Placement), weights, st.integers(1, 10), some_slots, st.randoms())
@settings(max_examples=60, deadline=None)
def test_a_slot_belongs_to_the_first_distinct_nodes_clockwise(
    placement: Placement, weights: dict[int, int], length: int, slots: list[int], rng: random.Random
) -> None:
    members = members_of(weights)
    rng.shuffle(members)
    table = SlotTable.of(members, length, placement)
    ring = second_ring.positions(weights)
    for slot in slots:
        assert list(table.lists[slot]) == second_ring.replicas(ring, slot, length, in_order=placement == Placement.IN_ORDER)


def test_ordered_placement_gives_few_slot_ranges_and_the_same_shares() -> None:
    rng = random.Random(7)
    for count in (3, 5, 12):
        members = some_members(rng, count)
        table = SlotTable.of(members, 3, Placement.IN_ORDER)
        primaries = [replicas[0] for replicas in table.lists]
        # At most one range per token. Hashed placement gives thousands.
        assert 1 + sum(one != other for one, other in pairwise(primaries)) <= count * VNODES_COUNT
        for member in members:
            assert primaries.count(member.node_id) == pytest.approx(SLOTS / count, rel=0.35)


@pytest.mark.medium
@given(weights, st.integers(1, 10), st.randoms())
@settings(max_examples=40, deadline=None)
def test_members_in_any_order_give_the_same_table(weights: dict[int, int], length: int, rng: random.Random) -> None:
    members = members_of(weights)
    table = SlotTable.of(members, length)
    rng.shuffle(members)
    again = SlotTable.of(members, length)
    assert again == table
    assert hash(again) == hash(table)
    assert again.lists == table.lists
    assert table != SlotTable.of(members, length + 1)


@pytest.mark.medium
@given(weights, st.integers(1, 10))
@settings(max_examples=40, deadline=None)
def test_a_list_is_of_distinct_members_and_as_long_as_it_may_be(weights: dict[int, int], length: int) -> None:
    table = SlotTable.of(members_of(weights), length)
    for replicas in table.orders:
        assert len(replicas) == len(set(replicas)) == min(length, len(weights))
        assert set(replicas) <= weights.keys()
    assert table.is_uniform == (len(weights) <= length)
    assert table.replicas(7, 1) == table.lists[7][:1]


def test_shorter_replica_list_is_a_prefix_of_a_longer_one() -> None:
    members = some_members(random.Random(5), 9)
    longer, shorter = SlotTable.of(members, 5), SlotTable.of(members, 2)
    assert all(long[:2] == short for long, short in zip(longer.lists, shorter.lists, strict=True))


def test_slots_with_the_same_nodes_share_one_list() -> None:
    table = SlotTable.of(some_members(random.Random(1), 3), 3)
    assert len(table.orders) == 6
    assert len({id(replicas) for replicas in table.lists}) == 6


def walked(tokens: list[int], length: int) -> dict[int, tuple[int, ...]]:
    """Return the ranks of each slot's nodes."""
    places = positions_of(Placement.SCATTERED)
    ranks = chain.from_iterable(repeat(ranks, count) for count, ranks in _walk(tokens, length, places.bounds))
    return dict(zip(reversed(places.clockwise), ranks, strict=True))


def test_token_ties_go_to_the_smaller_node_and_slot_positions_are_inclusive() -> None:
    position = xxhash.xxh64(bytes(2)).intdigest()
    ring = [position << 32 | 1, position << 32 | 2, (position + 1 << 32) | 0]
    assert walked(ring, 3)[0] == (1, 2, 0)
    assert walked([position - 1 << 32 | 0, position << 32 | 1], 2)[0] == (1, 0)
    assert walked([position - 1 << 32 | 1, position + 1 << 32 | 0], 2)[0] == (0, 1)


def test_ring_wraps_around_after_the_last_token() -> None:
    tokens = [1 << 32 | 1, 2 << 32 | 0]
    assert set(walked(tokens, 2).values()) == {(1, 0)}


def test_members_without_weight_hold_no_slots() -> None:
    assert set(SlotTable.of([], 3).lists) == {()}
    assert set(SlotTable.of([RingMember(1, 0)], 3).lists) == {()}
    assert set(SlotTable.of([RingMember(1, 0), RingMember(2, 1)], 3).lists) == {(2,)}


def test_duplicate_member_is_an_assertion_error() -> None:
    with pytest.raises(AssertionError):
        SlotTable.of([RingMember(1, 1), RingMember(1, 2)], 1)


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("count", range(1, 21))
def test_a_node_that_is_added_takes_its_share_and_nothing_else_moves(count: int, seed: int) -> None:
    members = some_members(random.Random(1000 * seed + count), count + 1)
    before, after = SlotTable.of(members[:-1], 3), SlotTable.of(members, 3)
    newcomer = members[-1].node_id
    moved = [(old[0], new[0]) for old, new in zip(before.lists, after.lists, strict=True) if old[0] != new[0]]
    assert all(new == newcomer for _, new in moved)
    assert len(moved) <= 1.3 / (count + 1) * SLOTS
    assert difference(before, after).moved == len(moved) / SLOTS
    for old, new in zip(before.lists, after.lists, strict=True):
        assert [node for node in new if node != newcomer] == list(old)[: len(new) - (newcomer in new)]


def test_a_nodes_share_is_in_proportion_to_its_weight() -> None:
    rng = random.Random(11)
    for _ in range(5):
        members = [RingMember(rng.randrange(1, 1 << 64), vnodes) for vnodes in (512, 1024, 2048)]
        table = SlotTable.of(members, 1)
        for member in members:
            share = sum(replicas == (member.node_id,) for replicas in table.lists) / SLOTS
            assert share == pytest.approx(member.vnodes / 3584, rel=0.15)


def test_very_unequal_weights_cost_no_long_walks() -> None:
    members = [RingMember(1, 4096), RingMember(2, 1), RingMember(3, 1)]
    table = SlotTable.of(members, 3)
    assert {len(replicas) for replicas in table.lists} == {3}


@pytest.mark.medium
@given(st.sampled_from(Placement), weights, st.integers(1, 10), st.integers(2, 5), some_slots, st.randoms())
@settings(max_examples=30, deadline=None)
def test_a_list_is_the_start_of_all_nodes_clockwise_spread_over_their_zones(
    placement: Placement, weights: dict[int, int], length: int, zone_count: int, slots: list[int], rng: random.Random
) -> None:
    zones = {node_id: rng.randrange(zone_count) for node_id in weights}
    table = SlotTable.of([RingMember(node_id, weights[node_id], zone) for node_id, zone in zones.items()], length, placement)
    ring = second_ring.positions(weights)
    for slot in slots:
        clockwise = second_ring.replicas(ring, slot, len(weights), in_order=placement == Placement.IN_ORDER)
        assert list(table.lists[slot]) == spread_over_zones(clockwise, zones)[:length]


@pytest.mark.parametrize("zone_count", [2, 3])
def test_the_cost_of_a_list_does_not_grow_with_the_number_of_nodes(zone_count: int, monkeypatch: pytest.MonkeyPatch) -> None:
    lengths = []

    def counting(*args: Any) -> Iterator[tuple[int, tuple[int, ...]]]:
        for count, ranks in _walk(*args):
            lengths.append(len(ranks))
            yield count, ranks

    monkeypatch.setattr("hypercache.ring.table._walk", counting)
    SlotTable.of([RingMember(node_id, 4, node_id % zone_count) for node_id in range(1, 201)], 3, Placement.IN_ORDER)
    assert set(lengths) == {3}


@pytest.mark.parametrize("count", [3, 40])
def test_the_slots_of_a_node_are_those_whose_lists_have_it(count: int) -> None:
    members = some_members(random.Random(count), count)
    table = SlotTable.of(members, 3)
    for node_id, replicas in product((members[0].node_id, members[-1].node_id, 1), (1, 3)):
        expected = flags_of(slot for slot, order in enumerate(table.lists) if node_id in order[:replicas])
        assert table.slots_with(node_id, replicas) == expected


def test_slots_of_all_lists_or_of_none_are_found_without_a_pass_over_the_slots(monkeypatch: pytest.MonkeyPatch) -> None:
    table = SlotTable.of([RingMember(1, 8), RingMember(2, 8)], 2)
    assert table.slots_where([True, False]).bit_count() == table.sizes[0]
    monkeypatch.delattr(SlotTable, "paint")
    assert [table.slots_where([each, each]).bit_count() for each in (False, True)] == [0, SLOTS]


@pytest.mark.parametrize("placement", Placement)
def test_a_ring_of_one_node_needs_no_slot_positions(placement: Placement, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr("hypercache.ring.table.positions_of")
    table = SlotTable.of([RingMember(7, VNODES_COUNT)], 3, placement)
    assert (table.members, table.sizes, table.lists) == ((RingMember(7, VNODES_COUNT),), (SLOTS,), ((7,),) * SLOTS)


def test_slot_positions_take_little_more_than_one_mebibyte() -> None:
    tracemalloc.start()
    positions = SlotPositions(Placement.IN_ORDER)
    size, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert len(positions.bounds) == SLOTS
    assert size < 80 * SLOTS
