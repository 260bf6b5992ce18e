"""A standby that stalls, as it does when a large value arrives, does not make the source send that value again."""

import pytest

from hypercache.limits import STALL_SECONDS
from tests.remote.pairs import ask, catch_up, pair, status

pytestmark = pytest.mark.slow

VALUE = b"v" * 100_000


@pytest.mark.parametrize("is_applied", [False, True], ids=["before it applies a unit", "while it waits for its replica"])
def test_value_is_sent_once_although_the_standby_stalls(is_applied) -> None:
    source, standby = pair(1, 2)
    standby.slow_down(0.2)
    ask(source, "SET", "key", VALUE)
    if is_applied:
        standby.wait(lambda: any(standby.counts()), 5.0, 0.01)
    nodes = standby.running()
    standby.pause(*nodes)
    source.run(STALL_SECONDS + 0.2)
    standby.resume(*nodes)
    catch_up(source)
    assert standby.counts() == [1, 1]
    assert status(source)["default"]["sent-bytes"] == len(VALUE)
