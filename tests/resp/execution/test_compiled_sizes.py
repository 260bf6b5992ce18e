"""The size of a value does not make everyday commands fall back to Python."""

import pytest

from tests.resp.exchange import EngineClient
from tests.resp.execution.test_compiled_settings import python_commands


@pytest.mark.parametrize("count", [3, 300])
@pytest.mark.parametrize(
    ("create", "commands"),
    [
        (
            "hsetex k ex 99 fields {count} {pairs}",
            (
                "hexpire k 9 fields 1 1; httl k fields 1 1; hpersist k fields 1 1; hgetex k ex 9 fields 1 1; hgetdel k fields 1 1; "
                "hsetex k ex 9 fields 1 f v; hset k f v; hget k f; hscan k 0; hgetall k; rename k new; copy new k"
            ),
        ),
        (
            "zadd k {pairs}",
            (
                "zunionstore to 2 k k weights 1 2; zinter 2 k to; zrangestore to k 0 -1; zrandmember k 2; zrank k 1 withscore; "
                "zpopmin k 2; zadd k 1e3 m; sort k alpha store to; object encoding k; rename k new"
            ),
        ),
        ("sadd k {pairs}", "sadd few a b; smove few k a; sort k alpha; srandmember k 2; copy k new"),
        ("mset {pairs}", "scan 0 match 1* count 1000; set 1 v ifeq 1; delifeq 1 v; xadd s 5 f v; xrange s (1 9"),
    ],
    ids=lambda text: text.split()[0],
)
def test_everyday_commands_run_in_the_core_at_any_size(create, commands, count):
    client = EngineClient()
    # An entry of the slow log finds its keys in Python.
    client.server.monitor.slow.threshold = -1
    client.run(*create.format(count=count, pairs=" ".join(f"{number} {number}" for number in range(count))).split())
    assert python_commands(client, commands) == []


@pytest.mark.parametrize("size", [100, 100_000, 400_000])
def test_reads_of_a_bitmap_run_in_the_core(size):
    client = EngineClient()
    client.run("setrange", "k", size, "x")
    reads = "getbit k 9; bitcount k; bitcount k 1 9; bitpos k 1; bitpos k 0 5 9; bitfield_ro k get u8 80; strlen k; getrange k 1 9"
    assert python_commands(client, reads) == []


def test_a_cached_estimate_is_not_used_for_a_changed_counter():
    client, estimates = EngineClient(), []
    for first in range(0, 4000, 1000):
        client.run("pfadd", "k", *range(first, first + 1000))
        estimates.append(client.run("pfcount", "k"))
        assert client.run("pfcount", "k") == client.run("pfcount", "k", "none") == estimates[-1]
    assert len(set(estimates)) == 4
