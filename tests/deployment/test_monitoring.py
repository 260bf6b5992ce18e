"""The alert rules and the Grafana dashboard, against a real Prometheus that scrapes three nodes."""

import json
import re
import subprocess
from urllib.parse import urlencode
from urllib.request import ProxyHandler, build_opener

import pytest

from tests.cli.test_dev import dev
from tests.conftest import free_port, program, wait_until
from tests.plugins.conftest import ROOT

pytestmark = pytest.mark.ecosystem

RULES = ROOT / "etc" / "prometheus-alerts.yml"
PANELS = json.loads((ROOT / "etc" / "grafana-dashboard.json").read_text())["panels"]


def get(address, path):
    with build_opener(ProxyHandler({})).open(f"http://{address}{path}", timeout=30) as response:
        return response.read().decode()


def promtool(*arguments, given=None):
    done = subprocess.run([program("promtool", "prometheus"), *arguments], input=given, capture_output=True, text=True, check=False)
    return done.returncode, done.stderr


def test_metrics_rules_and_every_dashboard_query_work_in_prometheus(tmp_path):
    address = f"127.0.0.1:{free_port()}"

    def has_data(query):
        query = query.replace("$job", "hypercache").replace("$__rate_interval", "10s")
        try:
            results = json.loads(get(address, f"/api/v1/query?{urlencode({'query': query})}"))["data"]["result"]
        except OSError:
            return False
        return any(each["value"][1] != "NaN" for each in results)

    assert promtool("check", "rules", RULES) == (0, "")
    with dev("--tls", "--load", "--set=persistence.mode=log") as (_, cluster):
        targets = [each["admin"] for each in cluster["members"]]
        job = {"job_name": "hypercache", "scrape_interval": "1s", "static_configs": [{"targets": targets}]}
        (tmp_path / "prometheus.yml").write_text(json.dumps({"rule_files": [str(RULES)], "scrape_configs": [job]}))
        options = [f"--config.file={tmp_path}/prometheus.yml", f"--storage.tsdb.path={tmp_path}", f"--web.listen-address={address}"]
        with subprocess.Popen([program("prometheus", "prometheus"), *options], stderr=subprocess.DEVNULL) as prometheus:
            try:
                for query in [target["expr"] for panel in PANELS for target in panel["targets"]]:
                    wait_until(lambda query=query: has_data(query), what=f"data for {query}")
                names = set(re.findall(r"\b(?:hypercache|process)_\w+", RULES.read_text()))
                assert [name for name in names if not has_data(name)] == []
            finally:
                prometheus.terminate()
        # This name is in earlier releases, so it stays.
        remark = 'hypercache_quorum_lease_milliseconds use base unit "seconds" instead of "milliseconds"\n'
        assert promtool("check", "metrics", given=get(targets[0], "/metrics"))[1] == remark
