"""The alert rules and the Grafana dashboard, against a real Prometheus that scrapes three nodes."""

import json
import re
import subprocess
from urllib.parse import urlencode

import pytest

from tests.cli.test_dev import dev
from tests.conftest import free_port, program, redis_server, wait_until
from tests.http_pages import read_page
from tests.plugins.conftest import ROOT

pytestmark = pytest.mark.ecosystem

RULES = ROOT / "etc" / "prometheus-alerts.yml"
PANELS = json.loads((ROOT / "etc" / "grafana-dashboard.json").read_text())["panels"]


def get(address, path):
    return read_page(f"http://{address}{path}", 30).decode()


def promtool(*arguments, given=None):
    done = subprocess.run([program("promtool", "prometheus"), *arguments], input=given, capture_output=True, text=True, check=False)
    return done.returncode, done.stderr


def replica_of(cluster, directory):
    """Run a Redis server that follows a cluster with TLS."""
    key, certificate = directory / "replica.key", directory / "replica.pem"
    # Redis requires a certificate of its own, although the cluster does not ask for it.
    command = ["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=replica", "-keyout", key, "-out", certificate]
    subprocess.run([program("openssl", "openssl"), *command], capture_output=True, check=True)
    tls = ("--tls-replication", "yes", "--tls-ca-cert-file", cluster["ca"], "--tls-cert-file", certificate, "--tls-key-file", key)
    gateway = cluster["members"][0]["resp"].split(":")
    return redis_server(program("redis-server", "redis-server"), directory, *tls, "--replicaof", *gateway)


def check_alerts(directory, prefix, label, samples, firing):
    """``samples`` has the series by the value of ``label``, and ``firing`` has the expected alerts by time and that value."""
    series = [
        {"series": f'{prefix}_{metric}{{{label}="{name}"}}', "values": values}
        for name, metrics in samples.items()
        for metric, values in metrics.items()
    ]
    checks = [
        {
            "expr": f'count by (alertname, {label}) (ALERTS{{alertstate="firing"}})',
            "eval_time": time,
            "exp_samples": [{"labels": f'{{alertname="{alert}",{label}="{name}"}}', "value": 1} for name, alert in alerts.items()],
        }
        for time, alerts in firing.items()
    ]
    case = {"interval": "1m", "input_series": series, "promql_expr_test": checks}
    (directory / "test.yml").write_text(json.dumps({"rule_files": [str(RULES)], "tests": [case]}))
    assert promtool("test", "rules", directory / "test.yml") == (0, "")


def test_the_alerts_for_a_standby_fire_only_for_their_problems(tmp_path):
    samples = {  # one per minute
        "healthy": {"in_sync": "1x70", "lag_seconds": "4x70", "offline": "0x8 1 1 0x60", "full": "0x70", "held": "0x70"},
        "Offline": {"offline": "1x70", "in_sync": "0x70", "lag_seconds": "600x70"},
        "Full": {"full": "1x70"},
        "Held": {"held": "1x70"},
        "Lag": {"in_sync": "1x70", "lag_seconds": "6x70"},
        "Syncing": {"syncing": "1x70", "in_sync": "0x70", "lag_seconds": "600x70"},
    }
    alerts = [(name, f"HyperCacheStandby{name}") for name in list(samples)[1:]]
    check_alerts(tmp_path, "hypercache_remote", "remote", samples, {"10m": dict(alerts[:-1]), "70m": dict(alerts)})


def test_the_alert_for_lost_data_fires_for_one_hour(tmp_path):
    # The clock of the test starts at 0, so a store without a loss looks recent during the first hour.
    samples = {"whole": {"last_loss_timestamp_seconds": "0x140"}, "lost": {"last_loss_timestamp_seconds": "0x69 4200x70"}}
    check_alerts(tmp_path, "hypercache_store", "store", samples, {"65m": {}, "75m": {"lost": "HyperCacheDataLost"}, "135m": {}})


def test_the_alert_for_waiting_slots_fires_until_the_wait_ends(tmp_path):
    samples = {"served": {"awaiting_slots": "0x10"}, "waiting": {"awaiting_slots": "0 0 5x3 0x4"}}  # one per minute
    firing = {"2m": {}, "4m": {"waiting": "HyperCacheSlotsWaiting"}, "7m": {}}
    check_alerts(tmp_path, "hypercache_store", "store", samples, firing)


def test_the_alerts_for_external_replicas_fire_only_for_their_problems(tmp_path):
    samples = {  # one per minute
        "healthy": {"online": "1x10", "lag_seconds": "4x10", "recent_full_copies": "2x10"},
        "copying": {"online": "0x10", "lag_seconds": "600x10"},
        "Offline": {"online": "1 stale"},
        "Lag": {"online": "1x10", "lag_seconds": "6x10"},
        "FullCopies": {"recent_full_copies": "3x10"},
    }
    alerts = {name: f"HyperCacheExternalReplica{name}" for name in list(samples)[2:]}
    check_alerts(tmp_path, "hypercache_external_replica", "replica", samples, {"10m": alerts})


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
    with dev("--tls", "--load", "--standby", "--set=persistence.mode=log") as (_, cluster), replica_of(cluster, tmp_path):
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
        assert promtool("check", "metrics", given=get(targets[0], "/metrics"))[1] == ""
