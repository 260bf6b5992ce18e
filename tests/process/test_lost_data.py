"""What the log, ``status``, ``doctor`` and the metrics say after a real node has restarted."""

import pytest
from click.testing import CliRunner

from hypercache.cli import main
from tests.http_pages import read_page
from tests.released.nodes import Node, stop, until

pytestmark = pytest.mark.process

LOST = "store default: all copies of 16,384 slots were lost"


@pytest.mark.medium
def stop_persisting(node):
    stop(node)
    node.settings = ["persistence.mode=none"]


@pytest.mark.parametrize(
    ("mode", "end", "text"),
    [
        ("none", stop, LOST),
        ("none", Node.kill, LOST),
        ("log", stop_persisting, LOST),
        ("log", Node.kill, ""),
        ("snapshot", stop, ""),
        ("snapshot", Node.kill, "store default: 16,384 slots may have lost keys"),
    ],
)
def test_a_restart_is_reported_if_it_has_lost_data(tmp_path, mode, end, text):
    node = Node(tmp_path / "node", settings=[f"persistence.mode={mode}", "log.level=debug"])

    def run(command):
        return CliRunner().invoke(main, [command, "--admin", f"127.0.0.1:{node.admin}"], catch_exceptions=False).output

    try:
        node.start()
        node.wait_ready()
        with node.client() as client:
            client("SET", "key", "1")
            until(lambda: "these stores have keys: default" in node.log.read_text())
            if mode == "snapshot":
                client("SAVE")
        end(node)
        node.start()
        node.wait_ready()
        until(lambda: text in node.log.read_text())
        for output in (run("status"), run("doctor")):
            assert text in output
            assert ("restore a backup" in output) is bool(text)
        metrics = read_page(f"http://127.0.0.1:{node.admin}/metrics", 30).decode()
        assert f'hypercache_store_lost_slots{{store="default"}} {16384.0 * (text == LOST)}' in metrics
        is_alerted = 'hypercache_store_last_loss_timestamp_seconds{store="default"} 0.0' not in metrics
        is_unexpected = bool(text) and mode != "none"
        assert (is_alerted, "warning: store" in run("doctor"), "degraded" in run("status")) == (is_unexpected,) * 3
        if text:
            with node.client() as client:
                assert client("HYPERCACHE.STORE", "RECOVER", "default", "ACCEPT-LOSS") == b"OK"
        assert "health: healthy" in run("status")
    finally:
        node.kill()
