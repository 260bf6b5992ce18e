"""Which BranchEnded messages a member passes on to WAIT."""

from types import SimpleNamespace
from typing import Any

import pytest

from hypercache.replication._branch_notices import BranchNotices
from hypercache.wire.messages import BranchEnded


@pytest.mark.parametrize(
    ("boot", "count", "is_new"),
    [(5, 2, False), (5, 1, False), (5, 3, True), (6, 1, True), (1, 1, True)],
    ids=["repeated", "overtaken", "next", "restarted", "readmitted with a lower boot"],
)
def test_notice_counts_unless_the_same_boot_has_sent_it_or_a_later_one(boot: int, count: int, is_new: bool) -> None:
    notices, ended = BranchNotices(1, tuple), list[int]()
    notices.ended.subscribe(ended.append)

    def receive(boot: int, count: int) -> None:
        link: Any = SimpleNamespace(node_id=2, boot=boot)
        notices._on_notice(link, BranchEnded(count))

    receive(5, 2)
    receive(boot, count)
    receive(boot, count)
    assert ended == ([2, 2] if is_new else [2])
