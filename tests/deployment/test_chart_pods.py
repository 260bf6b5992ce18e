"""The values that the chart applies to its pods, and the ports of those pods."""

import json
from operator import attrgetter

import pytest
import yaml

from hypercache.tap import Options
from tests.deployment.test_chart import ALL_OPTIONS, PROXIES, REMOTE
from tests.deployment.test_chart_values import objects, render

pytestmark = pytest.mark.ecosystem

NODES, PROXY, BACKUP = "cache", "cache-proxy", "cache-backup"
SPEC_VALUES = {
    "affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [{"topologyKey": "rack"}]}},
    "nodeSelector": {"pool": "cache"},
    "tolerations": [{"operator": "Exists"}],
    "topologySpreadConstraints": [{"maxSkew": 2, "topologyKey": "rack", "whenUnsatisfiable": "ScheduleAnyway"}],
    "priorityClassName": "high",
    "runtimeClassName": "sandbox",
    "schedulerName": "other",
    "serviceAccountName": "cache",
    "terminationGracePeriodSeconds": 200,
}


def templates_in(found):
    owners = [each for each in found if each["kind"] in ("StatefulSet", "CronJob")]
    return {each["metadata"]["name"]: each["spec"].get("jobTemplate", each)["spec"]["template"] for each in owners}


def templates(values):
    found = templates_in(objects(json.dumps(values), PROXIES, "--set=backup.enabled=true,backup.existingClaim=backups"))
    assert found.keys() == {NODES, PROXY, BACKUP}
    return found


def test_values_of_the_top_level_reach_each_kind_of_pod():
    values = {
        "podAnnotations": {"team": "shop", "inject": False, "size": 10000000},
        "podLabels": {"tier": "cache"},
        "podSecurityContext": {"fsGroup": 10000000, "runAsNonRoot": False},
        "containerSecurityContext": {"readOnlyRootFilesystem": False},
    }
    for name, pod in templates(values | SPEC_VALUES).items():
        assert pod["metadata"]["labels"].items() >= {"app.kubernetes.io/name": name, "tier": "cache"}.items()
        assert pod["metadata"]["annotations"].items() >= {"team": "shop", "inject": "false", "size": "10000000"}.items()
        assert ("prometheus.io/scrape" in pod["metadata"]["annotations"]) == (name != BACKUP)
        assert {field: pod["spec"][field] for field in SPEC_VALUES} == SPEC_VALUES
        defaults = {"runAsUser": 10001, "seccompProfile": {"type": "RuntimeDefault"}}
        assert pod["spec"]["securityContext"] == defaults | values["podSecurityContext"]
        defaults = {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}
        assert pod["spec"]["containers"][0]["securityContext"] == defaults | values["containerSecurityContext"]


@pytest.mark.parametrize(("section", "name"), [("proxy", PROXY), ("backup", BACKUP)])
def test_a_section_replaces_the_values_for_its_own_pods(section, name):
    own = {"affinity": {}, "priorityClassName": "low", "podLabels": {"own": "yes"}, "securityContext": {"runAsGroup": 7}}
    before, after = templates(SPEC_VALUES), templates(SPEC_VALUES | {section: own})
    pod = after.pop(name)
    assert after.items() <= before.items()
    assert ("affinity" in pod["spec"], pod["spec"]["priorityClassName"], pod["metadata"]["labels"]["own"]) == (False, "low", "yes")
    assert pod["spec"]["containers"][0]["securityContext"]["runAsGroup"] == 7
    assert pod["spec"]["nodeSelector"] == SPEC_VALUES["nodeSelector"]


def test_null_removes_a_default():
    values = {"podSecurityContext": {"runAsUser": None, "fsGroup": None}, "podAnnotations": {"prometheus.io/scrape": None}}
    for pod in templates(values).values():
        assert pod["spec"]["securityContext"].keys() == {"runAsNonRoot", "seccompProfile"}
        assert "prometheus.io/scrape" not in pod["metadata"]["annotations"]


@pytest.mark.parametrize(
    ("values", "node", "proxy"),
    [({}, 5, 5), ({"preStopSeconds": None}, 5, 5), ({"preStopSeconds": "20", "proxy": {"preStopSeconds": 0}}, 20, 0)],
)
def test_the_delay_before_a_stop_extends_the_grace_period(values, node, proxy):
    found = templates(values)
    for name, delay, stop in ((NODES, node, 90), (PROXY, proxy, 30), (BACKUP, 0, 30)):
        spec = found[name]["spec"]
        hook = {"preStop": {"exec": {"command": ["sleep", str(delay)]}}} if delay else None
        assert (spec["containers"][0].get("lifecycle"), spec["terminationGracePeriodSeconds"]) == (hook, delay + stop)


@pytest.mark.parametrize(
    ("values", "cause"),
    [
        ("terminationGracePeriodSeconds: 5", "must exceed preStopSeconds, which is 5"),
        ("proxy: {replicas: 1, terminationGracePeriodSeconds: 0}", "must exceed preStopSeconds"),
        ("preStopSeconds: 5s", "preStopSeconds"),
        ("podLabels: {app.kubernetes.io/name: a}", "podLabels cannot change"),
        ("{nameOverride: a, podLabels: {app.kubernetes.io/instance: a}}", "podLabels cannot change app.kubernetes.io/instance"),
        ("podSecurityContext: {readOnlyRootFilesystem: true}", "readOnlyRootFilesystem"),
        ("{securityContext: {runAsUser: 1}, containerSecurityContext: {runAsUser: 2}}", "remove one of them"),
        ("backup: {affinity: {podAntiaffinity: {}}}", "podAntiaffinity"),
        ("topologySpreadConstraints: [{maxSkew: 1}]", "topologyKey"),
    ],
)
def test_values_that_would_break_a_pod_are_refused(values, cause):
    done = render(values)
    assert done.returncode == 1
    assert cause in done.stderr


def admitted_ports(found, name, peer=None):
    (policy,) = (each["spec"] for each in found if (each["kind"], each["metadata"]["name"]) == ("NetworkPolicy", name))
    ranges = [each for rule in policy["ingress"] if peer is None or peer in rule["from"] for each in rule["ports"]]
    return {port for each in ranges for port in range(each["port"], each.get("endPort", each["port"]) + 1)}


def test_the_network_policies_admit_each_port_of_a_container_or_service():
    found = objects("{}", *ALL_OPTIONS, *REMOTE, PROXIES)
    for name in (NODES, PROXY):
        pod = templates_in(found)[name]
        declared = {each["name"]: each["containerPort"] for each in pod["spec"]["containers"][0]["ports"]}
        services = [each["spec"] for each in found if each["kind"] == "Service"]
        served = [
            port for each in services if each["selector"].items() <= pod["metadata"]["labels"].items() for port in each["ports"]
        ]
        assert {declared.get(each.get("targetPort"), each["port"]) for each in served} == set(declared.values())
        assert set(declared.values()) <= admitted_ports(found, name)


@pytest.mark.parametrize(
    ("listen", "ports"),
    [(None, {9379}), ("0.0.0.0:7000", {7000}), ("[::]:7000", {7000}), ("tcp:7000:interface=0.0.0.0", {7000}), ("off", set())],
)
def test_clients_are_admitted_to_the_port_for_redis_cluster(listen, ports):
    found = objects(yaml.dump({"settings": {"resp_cluster": {"listen": listen}}, "networkPolicy": {"enabled": True}}), PROXIES)
    assert admitted_ports(found, NODES, {"podSelector": {}}) == {6379, *ports}
    assert admitted_ports(found, PROXY, {"podSelector": {}}) == {6379}


def effective_settings(values, *options):
    """Return the settings that the arguments give a node and a proxy."""
    found = []
    for name in (NODES, PROXY):
        arguments = templates_in(objects(json.dumps(values), PROXIES, *options))[name]["spec"]["containers"][0]["args"]
        parsed = Options()
        parsed.parseOptions([each.replace("$(INDEX)", "0") for each in arguments if "_file=" not in each])
        found.append(parsed.subOptions["settings"].settings)
    return found


def test_each_port_listens_on_ipv4_and_ipv6():
    node, proxy = effective_settings({}, *REMOTE)
    for each in (node, proxy):
        assert (each.resp.listen, each.cluster.listen, each.admin.listen) == ("[::]:6379", "[::]:7379", "[::]:8379")
    assert node.remote.listen == "[::]:10379"


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("resp.listen", "[::]:6379"),
        ("resp.listen", "0.0.0.0:6379"),
        ("cluster.listen", "0.0.0.0:7379"),
        ("admin.listen", "*:8379"),
        ("resp.advertise", "[fd00::5]:6379"),
        ("remote_tls.ca", "/data/ca.crt"),
        ("cluster.bootstrap_expect", 2),
    ],
)
def test_a_setting_replaces_the_argument_of_the_chart(name, value):
    assert [attrgetter(name)(each) for each in effective_settings({"settings": {name: value}}, *REMOTE)] == [value] * 2


def test_no_pod_is_insecure_and_prometheus_logs_in():
    found = objects("{}", *ALL_OPTIONS, PROXIES, "--set=serviceMonitor.enabled=true")
    assert "insecure" not in json.dumps(found)
    (endpoint,) = next(each for each in found if each["kind"] == "ServiceMonitor")["spec"]["endpoints"]
    assert endpoint["basicAuth"] == {key: {"name": "cache-metrics", "key": key} for key in ("username", "password")}
