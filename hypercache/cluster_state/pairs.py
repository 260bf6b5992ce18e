"""The voters of a group that has room for only two (docs/internals/control-plane.md).

Two voters need each other. So a node votes only while it is in sync: one that stops clears its mark, and the other keeps a
majority. The only voter always has the latest data, and a node without a vote cannot serve alone.
"""

from typing import TYPE_CHECKING, Final

from hypercache.cluster_state.zones import choose_voters

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from hypercache.cluster_state.state import ControlState

PAIR: Final = 2


def voters_in_sync(state: ControlState, candidates: Iterable[int]) -> Sequence[int]:
    """Return the one or two candidates that should be the only voters; nothing if the voters must stay as they are.

    Earlier candidates are preferred. A node does not vote alone in a ring of more than two, where it may lack some slots.
    """
    in_sync = [each for each in candidates if state.in_ring(each) and state.members[each].may_be_primary]
    if len(in_sync) < PAIR < len(state.ring):
        return ()
    return choose_voters(state, in_sync, PAIR)


def heirs_of_vote(state: ControlState, node_id: int) -> Sequence[int]:
    """Return the members that vote after a node has stepped down; nothing if it keeps its vote, or has none."""
    if node_id not in state.voters or len(state.voters) > PAIR:
        return ()
    return voters_in_sync(state, sorted(state.members.keys() - {node_id}))
