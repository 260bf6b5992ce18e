"""Which members a node with a new data directory replaces."""

import pytest
from msgspec.structs import replace

from hypercache.cluster_state.commands import AddMember
from hypercache.cluster_state.members import add, former_selves
from hypercache.cluster_state.state import ControlState, MemberState, NodeKind


@pytest.mark.parametrize(
    ("difference", "expected"),
    [
        ({}, [1]),
        ({"name": "other"}, []),
        ({"address": "other:7379"}, []),
        ({"state": MemberState.UP}, []),
        ({"since_index": 9}, []),
    ],
)
def test_only_an_older_member_that_is_down_with_the_same_name_and_address_is_replaced(difference, expected):
    state = add(ControlState(), AddMember(2, "pod:7379", NodeKind.CACHE, 0, "pod"), 5, 0).state
    own = replace(state.members[2], state=MemberState.UP)
    old = replace(replace(own, node_id=1, since_index=1, state=MemberState.DOWN), **difference)
    assert former_selves(replace(state, members={1: old, 2: own}), 2) == expected
