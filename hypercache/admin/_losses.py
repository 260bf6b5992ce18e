"""Describes the section ``losses`` of `/stats`, for the log and the health report (docs/guide/troubleshooting.md)."""

from itertools import groupby
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from hypercache.cluster_state.sharding import is_numbered

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

_EXPECTED: Final = "a single node without persistence restarts empty; if you need its data, "
_REFILL: Final = "restore a backup, promote a standby or load the keys again"
_DISMISS: Final = ", and clear this with HYPERCACHE.STORE RECOVER <store> ACCEPT-LOSS"
_PREVENT: Final = ". More replicas protect against a lost disk, and the log (persistence.mode) against a restart"


class LossMessage(NamedTuple):
    """A loss in some stores, and the remedy."""

    text: str
    advice: str
    at: float  # Unix time; 0 while the cause lasts
    is_expected: bool = False  # whether a single node without persistence has restarted
    is_outage: bool = False  # whether the slots are not served


def loss_messages(section: Mapping[str, Mapping[str, Any]]) -> list[LossMessage]:
    """Return the messages for one node's section. Stores with the same figures share one."""
    stores: dict[LossMessage, list[str]] = {}
    for name, row in section.items():
        for message in _messages(row):
            stores.setdefault(message, []).append(name)
    return [
        message._replace(text=f"store{'s' * (len(names) > 1)} {store_list(names)}: {message.text}")
        for message, names in stores.items()
    ]


def _messages(row: Mapping[str, Any]) -> Iterator[LossMessage]:
    advice = _REFILL + _DISMISS + _PREVENT
    restarted_at = row["restarted_at"]
    at, is_expected = restarted_at or row["lost_at"], bool(restarted_at)
    if is_expected:
        advice = _EXPECTED + advice
    if count := row["lost_slots"]:
        yield LossMessage(f"all copies of {_slots(count)} were lost", advice, at, is_expected)
    if count := row["outdated_slots"]:
        cause = "the node with the latest copy was down or had lost it"
        yield LossMessage(f"{_slots(count)} may have lost keys, because {cause}", advice, at, is_expected)
    if count := row["awaiting_slots"]:
        nodes = ", ".join(row["awaited"])
        if row.get("is_waiting"):
            yield LossMessage(
                f"no node serves {_slots(count)}, because {nodes} may have acknowledged writes that the other nodes lack",
                f"start {nodes} with its data directory, or give those writes up with HYPERCACHE.STORE RECOVER <store> ACCEPT-LOSS",
                0,
                is_outage=True,
            )
            return
        yield LossMessage(
            f"{_slots(count)} may lack writes that only {nodes} can have",
            f"start {nodes} with the same data directory; those writes are lost once it is removed, or after raft.out_after",
            0,
        )


def _slots(count: int) -> str:
    return f"{count:,} slot{'s' * (count > 1)}"


def store_list(names: Iterable[str]) -> str:
    """List the numbered stores, with ranges such as ``db1 to db15``, and then the named ones."""
    ordered = sorted(names, key=lambda name: (name != "default", not is_numbered(name), len(name) * is_numbered(name), name))

    def range_of(item: tuple[int, str]) -> int | str:
        index, name = item
        return int(name[2:]) - index if name != "default" and is_numbered(name) else name

    ranges = ([name for _, name in group] for _, group in groupby(enumerate(ordered), range_of))
    return ", ".join(f"{each[0]} to {each[-1]}" if len(each) > 2 else ", ".join(each) for each in ranges)
