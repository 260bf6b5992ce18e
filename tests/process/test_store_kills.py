"""Persistent nodes killed under load recover the data that their fsync policy guarantees."""

import signal
import threading
import time
from functools import partial
from typing import TYPE_CHECKING

import pytest
import redis

from tests.conftest import PATIENCE_SECONDS, NodeProcess, free_port, wait_until

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

pytestmark = pytest.mark.trial
PIPELINED = 16


def node_in(directory: Path, *settings: str) -> NodeProcess:
    options = ["--resp", str(free_port()), "--listen", str(free_port()), "--admin", "off"]
    for each in settings:
        options += ["--set", f"persistence.{each}"]
    return NodeProcess(directory, *options)


def client_of(node: NodeProcess) -> redis.Redis:
    return redis.Redis(port=node.wait_ready().resp_port, socket_timeout=PATIENCE_SECONDS)


class Load:
    """Writes increasing values until the node is gone, and records the last acknowledged one of each key."""

    def __init__(self, port: int, keys: int = 200) -> None:
        self._port = port
        self._keys = keys
        self.sent: dict[bytes, int] = {}
        self.acknowledged: dict[bytes, int] = {}
        self.count = 0
        self._began = time.monotonic()
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def has_run(self, seconds: float) -> bool:
        """Return whether the load has run for `seconds` and made over 2,000 writes."""
        return self.count > 2000 and time.monotonic() > self._began + seconds

    def join(self) -> None:
        self._thread.join(30)
        assert not self._thread.is_alive()

    def _run(self) -> None:
        client = redis.Redis(port=self._port, socket_timeout=PATIENCE_SECONDS)
        number = 0
        try:
            while True:
                pipeline = client.pipeline(transaction=False)
                sent = []
                for _ in range(PIPELINED):
                    number += 1
                    key = b"key%d" % (number % self._keys)
                    self.sent[key] = number
                    sent.append((key, number))
                    pipeline.set(key, b"%d" % number + b"x" * 100)
                pipeline.execute()
                self.acknowledged.update(sent)
                self.count += len(sent)
        except redis.RedisError:
            return


def found_in(client: redis.Redis, keys: Iterator[bytes]) -> dict[bytes, int]:
    found = {}
    for key in keys:
        value = client.get(key)
        if isinstance(value, bytes):
            assert value.endswith(b"x" * 100)
            found[key] = int(value[:-100])
    return found


@pytest.mark.parametrize("fsync", ["always", "everysec", "no"])
def test_a_node_killed_under_load_has_every_acknowledged_write(tmp_path: Path, fsync: str) -> None:
    settings = ("mode=log", f"fsync={fsync}", "segment=64kb", "rewrite_after=256kb")
    node = node_in(tmp_path, *settings)
    for _ in range(2):
        client = client_of(node)
        load = Load(node.resp_port)
        wait_until(partial(load.has_run, 2.5), what="enough load")
        node.kill()
        load.join()
        node.start()
        client = client_of(node)
        found = found_in(client, iter(load.sent))
        for key, value in load.acknowledged.items():
            assert found[key] >= value, key
        for key, value in found.items():
            assert value <= load.sent[key]
        figures = client.info("persistence")
        assert figures["aof_enabled"] == 1
        assert figures["hypercache_persistence_complete"] == int(fsync == "always")
        assert figures["aof_last_write_status"] == "ok"
    client.close()
    node.kill()


def test_a_killed_node_has_its_last_snapshot(tmp_path: Path) -> None:
    node = node_in(tmp_path, "mode=snapshot", "snapshot_after=")
    client = client_of(node)
    for number in range(500):
        client.set(f"key{number}", "before", ex=1000 if number % 2 else None)
    assert client.save()
    load = Load(node.resp_port)
    saves = client.info("persistence")["rdb_saves"]
    client.bgsave()
    wait_until(lambda: client.info("persistence")["rdb_saves"] > saves and load.count > 500, what="a snapshot under load")
    node.kill()
    load.join()
    node.start()
    client = client_of(node)
    found = found_in(client, (key for key in load.sent if client.get(key) != b"before"))
    assert all(value <= load.sent[key] for key, value in found.items())
    assert client.get("key499") == b"before"
    assert 900 < client.ttl("key499") <= 1000
    assert client.ttl("key498") == -1
    client.shutdown(nosave=True)
    assert node.process.wait(20) == 0


def test_clean_stop_keeps_all_data_with_any_fsync_policy(tmp_path: Path) -> None:
    node = node_in(tmp_path, "mode=log", "fsync=no")
    client = client_of(node)
    client.set("key", "value")
    assert node.terminate() in (0, -signal.SIGTERM)
    node.start()
    client = client_of(node)
    assert client.get("key") == b"value"
    assert client.info("persistence")["hypercache_persistence_complete"] == 1
    node.kill()


def test_damaged_log_stops_start_up_and_names_file_and_offset(tmp_path: Path) -> None:
    node = node_in(tmp_path, "mode=log", "fsync=always", "segment=64kb")
    client = client_of(node)
    for number in range(100):
        client.set(f"key{number}", "value")
    node.kill()
    log = next((tmp_path / "data" / "stores").glob("log-*.hc"))
    data = bytearray(log.read_bytes())
    data[2000] ^= 1
    log.write_bytes(data)
    node.start()
    assert node.process.wait(20) == 1
    assert f"{log} is damaged at byte" in node.log.read_text()
