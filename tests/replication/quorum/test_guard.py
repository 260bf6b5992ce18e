"""Reply barrier of a node without a lease."""

from unittest.mock import Mock

import pytest

from hypercache.replication.quorum.guard import QuorumGuard
from hypercache.resp import built_in_commands


@pytest.mark.parametrize(
    ("lines", "held"),
    [
        (["lmpop x key left"], False),
        (["zunion 0 key"], False),
        (["lmpop 1 key left"], True),
        (["lmpop x key left", "get key"], True),
        (["eval script 0"], True),
        (["dbsize"], True),
    ],
)
def test_without_a_lease_only_commands_with_no_valid_key_are_answered(lines, held):
    requests = [line.encode().split() for line in lines]
    entries = [built_in_commands().resolve(request) for request in requests]
    guard = QuorumGuard(Mock(holds_lease=lambda: False, seconds=float), Mock(store=Mock(table=Mock(size_of=len))), timeout=1.0)
    assert guard.hold(entries, requests, Mock()) is held
