"""XREADGROUP with CLAIM. The expected replies are those of Redis 8.8."""

import pytest

from hypercache.values.streams import Stream
from tests.resp.commands.types.test_hash_expiry import run
from tests.resp.commands.types.test_stream_groups import raft_node
from tests.resp.exchange import EngineClient

READ = "xreadgroup group g b"


@pytest.fixture
def client() -> EngineClient:
    """Entries 1, 2 and 3 have been pending for 1, 3 and 5 seconds. Entries 4 and 5 are unread."""
    client = EngineClient()
    for line in (
        *(f"xadd s {number} f v" for number in range(1, 6)),
        *("xgroup create s g 0", "xreadgroup group g a count 3 streams s >"),
        *("xclaim s g a 0 3 idle 4000", "xclaim s g a 0 2 idle 2000 retrycount 7"),
    ):
        run(client, line)
    client.now_ms += 1000
    return client


@pytest.mark.parametrize(
    ("options", "reply", "pending"),
    [
        ("claim 3000", "3-0 f v 5000 2 2-0 f v 3000 7 4-0 f v 0 0 5-0 f v 0 0", "a 1000 1 b 0 8 b 0 3 b 0 1 b 0 1"),
        ("claim 3001 count 2", "3-0 f v 5000 2 4-0 f v 0 0", "a 1000 1 a 3000 7 b 0 3 b 0 1"),
        ("count 1 claim 0", "3-0 f v 5000 2", "a 1000 1 a 3000 7 b 0 3"),
        ("claim 0 claim 9999 count 1", "4-0 f v 0 0", "a 1000 1 a 3000 7 a 5000 2 b 0 1"),
        ("noack claim 5000 count 2", "3-0 f v 5000 2 4-0 f v 0 0", "a 1000 1 a 3000 7 b 0 3"),
    ],
)
def test_the_longest_idle_entries_come_before_new_ones(client: EngineClient, options: str, reply: str, pending: str) -> None:
    assert run(client, f"{READ} {options} streams s >") == f"s {reply}"
    assert [word for word in run(client, "xpending s g - + 9").split() if "-" not in word] == pending.split()


def test_a_read_of_the_history_ignores_claim(client: EngineClient) -> None:
    assert run(client, "xreadgroup group g a claim 0 count 1 streams s 0") == "s 1-0 f v"


def test_deleted_entries_stay_pending_and_are_passed_only_once(client: EngineClient, monkeypatch: pytest.MonkeyPatch) -> None:
    run(client, "xdel s 2 3 4 5")
    assert client.run(*f"{READ} claim 2000 streams s >".split()) == b"*-1\r\n"
    assert run(client, "xpending s g").startswith("3 ")
    checked, get = set(), Stream.get
    monkeypatch.setattr(Stream, "get", lambda stream, entry: checked.add(entry) or get(stream, entry))
    assert run(client, f"{READ} claim 0 streams s >") == "s 1-0 f v 1000 1"
    assert checked == {(1, 0)}


def test_a_deleted_entry_that_is_added_again_can_be_claimed(client: EngineClient) -> None:
    for line in ("xdel s 3 4 5", f"{READ} claim 4000 streams s >", "xsetid s 5 maxdeletedid 0-1", "xsetid s 2", "xadd s 3 f w"):
        run(client, line)
    assert run(client, f"{READ} claim 4000 streams s >") == "s 3-0 f w 5000 2"


@pytest.mark.parametrize(
    ("line", "claimed"),
    [
        ("xack s g 3", "2-0 1-0"),
        ("xclaim s g a 0 3-0", "2-0 1-0 3-0"),
        ("xclaim s g a 0 1 idle 9000", "1-0 3-0 2-0"),
        ("xautoclaim s g a 4000 0", "2-0 1-0 3-0"),
        ("xreadgroup group g a count 1 streams s 2", "2-0 1-0 3-0"),
        ("xreadgroup group g a count 1 streams s >", "3-0 2-0 1-0 4-0"),
        ("xgroup delconsumer s g a", ""),
    ],
)
def test_the_order_of_claims_follows_other_commands(client: EngineClient, line: str, claimed: str) -> None:
    for each in (f"{READ} claim 9999 count 1 noack streams s >", "xgroup setid s g 3", line, "xgroup setid s g $"):
        run(client, each)
    assert [word for word in run(client, f"{READ} claim 0 streams s >").split() if word.endswith("-0")] == claimed.split()


@pytest.mark.parametrize(
    ("line", "error"),
    [
        (f"{READ} claim -1 streams s >", "min-idle-time must be a positive integer"),
        (f"{READ} claim streams s >", "min-idle-time is not an integer or out of range"),
        ("xread claim 1 streams s 0", "The CLAIM option is only supported by XREADGROUP. You called XREAD instead."),
    ],
)
def test_a_bad_claim_is_refused(client: EngineClient, line: str, error: str) -> None:
    assert client.run(*line.split()) == f"-ERR {error}\r\n".encode()


def test_a_raft_store_claims() -> None:
    node = raft_node()
    for line in ("xadd s 1 f v", "xgroup create s g 0", "xreadgroup group g a streams s >", f"{READ} claim 0 streams s >"):
        node.run(*line.split())
    pending = node.store().peek(b"s").groups[b"g"].pending[1, 0]
    assert (pending.consumer, pending.count) == (b"b", 2)
