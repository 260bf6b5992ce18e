"""The resident memory of both clusters does not grow with what the standby lacks. Each test has new processes."""

import random
import re
from pathlib import Path

import pytest
from hiredis import ReplyError

from hypercache.limits import KIB, MIB
from tests.chaos.wires import Weather
from tests.standby.pair import DISTANT, UNSHARDED, started

pytestmark = [pytest.mark.trial, pytest.mark.process]

HUGE_BYTES = 100_000_000


@pytest.fixture
def separate(tmp_path):
    with started(tmp_path, (3, 3)) as pair:
        pair.separate()
        yield pair


def writer(region):
    """Return a function that sends a write to the primary of the unsharded store, and waits for its replicas."""
    client = region.client(region.primary())
    assert client.ask("SELECT", UNSHARDED) == b"OK"

    def write(*commands):
        for each in commands:
            assert not isinstance(reply := client.ask(*each), ReplyError), reply
        region.wait(lambda: client.ask("WAIT", 2, 1000) == 2)

    return write


def peaks(region):
    """Return the peak resident bytes of each node."""
    texts = (Path(f"/proc/{each.process.pid}/status").read_text() for each in region.nodes)
    return [KIB * int(re.findall(r"VmHWM:\s*(\d+)", text)[0]) for text in texts]


def growth(region, before):
    return max(now - then for then, now in zip(before, peaks(region), strict=True))


def test_memory_does_not_grow_with_the_writes_of_an_outage(separate):
    pair, source, write, rng = separate, separate.source, writer(separate.source), random.Random(1)

    def churn(mebibytes):
        """Write whole values, and small changes to a large one, without growing the data."""
        for number in range(2 * mebibytes):
            value = rng.randbytes(256 * KIB)
            write(("SET", number % 20, value), ("RPUSH", "queue", value), ("LTRIM", "queue", -20, -1))

    pair.connect()
    churn(20)
    pair.assert_equal()
    before = [peaks(each) for each in (source, pair.standby)]
    with pair.cut():
        churn(150)
        source.wait_for_status({"state": "offline"})
        churn(150)
    pair.assert_equal()
    assert max(map(growth, (source, pair.standby), before, strict=False)) < 100 * MIB


def test_value_of_100_mb_crosses_a_slow_link_in_bounded_memory(separate):
    pair, source, write = separate, separate.source, writer(separate.source)
    value = random.Random(1).randbytes(HUGE_BYTES)

    def overwrite(*versions):
        for each in versions:
            write(("SET", "huge", each + value))

    def version_at_standby():
        return pair.standby.run("GETRANGE", "huge", 0, 0, database=UNSHARDED)

    overwrite(b"a", b"b")
    before = peaks(source)
    pair.connect()
    assert version_at_standby() == b"b"
    # The value takes longer than the time after which a silent link is closed.
    pair.set_link(Weather(delay=DISTANT.delay, rate=5_000_000))
    overwrite(b"c", b"d", b"e", b"f", b"g", b"h")
    source.wait(lambda: version_at_standby() != b"b")
    pair.set_link(DISTANT)
    write(("APPEND", "huge", "end"))
    pair.assert_equal()
    assert max(growth(each, [max(before)] * 3) for each in (source, pair.standby)) < 3 * HUGE_BYTES
