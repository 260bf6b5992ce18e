"""A real node reports what holds its event loop."""

import json
import os
from urllib.request import urlopen

import pytest
import redis
from click.testing import CliRunner

from hypercache.cli import main
from tests.conftest import wait_until

pytestmark = [pytest.mark.process, pytest.mark.medium]

PLUGIN = """
import time
from twisted.internet import reactor
from hypercache.resp.table import command

@command("nap.later", 1, "readonly", "Blocks in a timer.", group="generic")
def nap_later(session, args):
    reactor.callLater(0.01, lambda: time.sleep(0.4))
    return b"+OK\\r\\n"
"""


def test_plug_in_that_blocks_in_a_timer_is_named_in_all_reports(start_node, tmp_path, monkeypatch):
    (plugins := tmp_path / "site/hypercache/plugins").mkdir(parents=True)
    (tmp_path / "site/napping.py").write_text(PLUGIN)
    (plugins / "nap.py").write_text("from napping import nap_later")
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join((str(tmp_path / "site"), os.environ.get("PYTHONPATH", ""))))
    node = start_node("--admin=0")

    def page(path):
        with urlopen(f"http://{node.admin}/{path}") as response:
            return response.read().decode()

    with redis.Redis(port=node.resp_port, decode_responses=True) as client:
        client.config_set("latency-monitor-threshold", 300)
        client.execute_command("nap.later")
        wait_until(lambda: client.execute_command("LATENCY HISTORY", "plugin-napping"))
        assert "ms of CPU time" in client.execute_command("LATENCY DOCTOR")
        stats = client.info("stats")
        assert stats["eventloop_cycles"] > 0
        assert stats["eventloop_duration_sum"] >= 400_000
        metrics = page("metrics")
        assert 'hypercache_pauses_total{event="plugin-napping"} 1.0' in metrics
        assert 'hypercache_task_seconds_total{task="expire-cycle"}' in metrics
        assert 'hypercache_loop_cycle_seconds_bucket{le="+Inf"}' in metrics
        findings = json.loads(CliRunner().invoke(main, ["doctor", "--admin", node.admin, "--json"]).output)["findings"]
        assert [each["advice"].partition(":")[0] for each in findings if "paused for" in each["text"]] == ["it was mostly waiting"]
        client.config_resetstat()
        assert "plugin-napping" not in json.loads(page("stats"))["pauses"]
        assert client.info("stats")["eventloop_duration_sum"] < stats["eventloop_duration_sum"]
