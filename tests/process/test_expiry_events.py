"""Real nodes publish an ``expired`` event for every key, although a planned change moves it while it expires."""

import time

import pytest

from tests.conftest import PATIENCE_SECONDS
from tests.harness.processes import ProcessCluster
from tests.process.test_second_faults import start_three

pytestmark = [pytest.mark.process, pytest.mark.trial]
COUNT = 6000


@pytest.mark.parametrize("change", ["stop", "switch"])
def test_no_expired_event_is_lost(cluster: ProcessCluster, change: str) -> None:
    first, _, last = start_three(cluster)
    with first.client() as client, client.pubsub(ignore_subscribe_messages=True) as subscriber:
        client.config_set("notify-keyspace-events", "Ex")
        subscriber.subscribe("__keyevent@0__:expired")
        begin = time.time() + 3
        pipeline = client.pipeline(transaction=False)
        for number in range(COUNT):
            pipeline.set(f"k{number}", "v", pxat=int(begin * 1000) + number // 3)
        pipeline.execute_command("WAIT", 2, int(PATIENCE_SECONDS * 1000)).execute()
        time.sleep(max(0.0, begin + 0.5 - time.time()))
        if change == "stop":
            last.process.terminate()
        else:
            client.execute_command("HYPERCACHE.STORE", "SET", 0, "SHARDING", "off")
        expired: set[bytes] = set()
        deadline = time.monotonic() + PATIENCE_SECONDS
        while len(expired) < COUNT and time.monotonic() < deadline:
            if message := subscriber.get_message(timeout=0.1):
                expired.add(message["data"])
    assert len(expired) == COUNT
