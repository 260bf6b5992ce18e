"""The Helm chart refuses the values that it does not understand, and accepts the usual spellings."""

import json
import shutil

import pytest
import yaml

from hypercache.admin._memory import maxmemory_for
from hypercache.config import Settings, load_settings
from hypercache.config.sections import setting_names
from hypercache.version import __version__
from tests.deployment.test_chart import run
from tools import helm_settings
from tools.kubernetes_manifest import CHART

DIGEST = "sha256:" + "0" * 64


def render(values, *options, chart=CHART):
    return run("helm", "template", "cache", chart, "--kube-version=1.35.0", "--values=-", *options, given=values)


def objects(values, *options, chart=CHART):
    done = render(values, *options, chart=chart)
    assert (done.returncode, done.stderr) == (0, "")
    return sorted(yaml.safe_load_all(done.stdout), key=lambda each: (each["kind"], each["metadata"]["name"]))


def node_of(found):
    (nodes,) = (each for each in found if each["kind"] == "StatefulSet")
    return nodes["spec"]["template"]["spec"]["containers"][0]


def settings_of(values):
    arguments = [each.removeprefix("--set=") for each in node_of(objects(values))["args"] if each.startswith("--set=")]
    return load_settings(overrides=[each for each in arguments if "/run/secrets" not in each])


def test_the_list_of_settings_is_generated():
    assert helm_settings.FILE.read_text() == helm_settings.generated(), "run make pages"


def test_the_schema_refuses_unknown_names_in_each_section_and_has_each_default():
    schema = json.loads((CHART / "values.schema.json").read_text())

    def check(rule, value):
        if "properties" in rule and isinstance(value, dict):
            assert rule["additionalProperties"] is False
            for name, each in value.items():
                check(rule["properties"][name], each)

    check(schema, yaml.safe_load((CHART / "values.yaml").read_text()))


@pytest.mark.ecosystem
@pytest.mark.parametrize(
    ("values", "cause"),
    [
        ("tls: {enabled: true}", "tls.enabled requires tls.existingSecret"),
        ("tls: {enabled: 'true'}", "tls.enabled requires tls.existingSecret"),
        ("tls: {enabled: false, existingSecret: a}", "remove one of them"),
        ("tls: true", "tls"),
        ("tls: {existingsecret: a}", "existingsecret"),
        ("replica: 5", "replica"),
        ("replicas: three", "replicas"),
        ("replicas: 2.5", "replicas"),
        ("{replicas: 4, replicaCount: 5}", "remove one of them"),
        ("enabled: 'false'", "condition"),
        ("networkPolicy: {enabled: maybe}", "enabled"),
        ("networkPolicy: {clients: [{podSelector: {app: web}}]}", "app"),
        ("networkPolicy: {clients: [{}]}", "clients"),
        ("image: {tag: 1.10}", "image.tag needs quotes"),
        ("image: {repository: 'a:1', tag: '2'}", "image.repository has a tag"),
        ("image: {name: a}", "name"),
        ("image: ''", "image"),
        ("existingSecret: My Secret", "existingSecret"),
        ("resources: {limit: {memory: 2Gi}}", "limit"),
        ("resources: {limits: {memory: 512m}}", "memory"),
        ("resources: {limits: {memory: 1Gi}}", "resources.limits.memory is 1Gi, below resources.requests.memory of 2Gi"),
        ("resources: {limits: {memory: 2G}}", "lower the request or raise the limit"),
        ("resources: {limits: {memory: 2000000000}}", "lower the request or raise the limit"),
        ("resources: {limits: {cpu: 500m}}", "resources.limits.cpu is 500m"),
        ("proxy: {replicas: 1, resources: {requests: {memory: 1.5Gi}}}", "proxy.resources.limits.memory is 1Gi"),
        ("backup: {enabled: true, existingClaim: a, resources: {limits: {memory: 1e8}}}", "backup.resources.limits.memory"),
        ("storage: {size: 5GB}", "size"),
        ("storage: {size: 5}", "size"),
        ("persistence: {enabled: false}", "each node needs a volume"),
        ("proxy: {enabled: true}", "proxy.enabled requires"),
        ("proxy: {replicas: 1, workers: two}", "workers"),
        ("proxy: {replicas: 1, settings: {proxy.nope: 1}}", "proxy.settings: proxy.nope is not a setting"),
        ("nodeSelector: {gpu: true}", "gpu"),
        ("tolerations: [{efect: NoSchedule}]", "efect"),
        ("disruptionBudget: {maxUnavailable: one}", "maxUnavailable"),
        ("serviceMonitor: {interval: 30}", "interval"),
        ("backup: {schedule: nightly}", "schedule"),
        ("backup: {timeoutSeconds: 6h}", "timeoutSeconds"),
        ("settings: {cluster.on_partition: refuse}", "settings: cluster.on_partition is not a setting"),
        ("settings: {memory.maxmemroy: 1gb}", "memory.maxmemroy is not a setting"),
        ("settings: {memory.maxmemory: lots}", "must be a size"),
        ("settings: {memory.maxmemory: -1}", "must be between"),
        ("settings: {persistence.segment: 1kb}", "must be between 4096"),
        ("settings: {resp.databases: 1.5}", "must be a whole number"),
        ("settings: {persistence.fsync: yes}", "must be one of always, everysec, no"),
        ("settings: {security.insecure: maybe}", "must be one of"),
        ("settings: {node.zone: no}", "put quotes"),
        ("settings: {node.id: 18446744073709551615}", "would be rounded"),
        ("settings: {persistence.snapshot_after: [60]}", "list of strings"),
        ("settings: {resp.listen: '[::]:6380'}", "resp.listen must be [::]:6379 or 0.0.0.0:6379"),
        ("settings: {resp.listen: 6379}", "resp.listen must be [::]:6379"),
        ("settings: {admin.listen: '127.0.0.1:8379'}", "admin.listen must be [::]:8379"),
        ("proxy: {replicas: 1, settings: {cluster.listen: '[::1]:7379'}}", "cluster.listen must be [::]:7379"),
        ("settings: {node.name: a}", "set by the chart"),
        ("proxy: {replicas: 1, settings: {proxy.workers: 0}}", "use the value proxy.workers"),
        ("{remote: {enabled: true, existingSecret: a}, settings: {remote.listen: 'off'}}", "use the value remote"),
        ("fullnameOverride: My Cache", "fullnameOverride"),
        ("service: {ipFamilies: [ipv6]}", "ipFamilies"),
        ("settings: {resp.password: sesame}", "conflicts with"),
        ("settings: {remote.listen: 10379}", "use the value remote"),
        ("remote: {enabled: true}", "requires remote.existingSecret"),
        ("remote: {advertise: 'https://a'}", "advertise"),
        ("remote: {enabled: true, existingSecret: a, service: {port: 70000}}", "at most 65535"),
        ("remote: {enabled: true, existingSecret: a, service: {type: LoadBalancer}}", "requires remote.advertise"),
        ("remote: {enabled: true, existingSecret: a, advertise: b, service: {type: NodePort}}", "must be HOST:PORT"),
        ("remote: {enabled: true, existingSecret: a, service: {loadBalancerSourceRanges: [10.0.0.0/8]}}", "the type LoadBalancer"),
        ("{remote: {enabled: true, existingSecret: a}, networkPolicy: {enabled: true}}", "networkPolicy.remote must"),
    ],
)
def test_values_that_the_chart_does_not_understand_are_refused(values, cause):
    done = render(values)
    assert done.returncode == 1
    assert cause in done.stderr


@pytest.mark.ecosystem
@pytest.mark.parametrize(
    ("values", "usual"),
    [
        ("replicaCount: 5", "replicas: 5"),
        ("{replicas: '5', bootstrapExpect: '3'}", "replicas: 5"),
        ("proxy: {enabled: true, replicaCount: 2}", "proxy: {replicas: 2}"),
        ("proxy: {enabled: false, replicas: 2}", "{}"),
        ("proxy: {replicas: '0'}", "{}"),
        ("tls: {enabled: true, secretName: a}", "tls: {existingSecret: a}"),
        ("{tls: {enabled: false}, enabled: true, x-anchors: 1}", "{}"),
        (json.dumps({name: {"enabled": "false"} for name in ("backup", "networkPolicy", "serviceMonitor", "zones")}), "{}"),
        ("disruptionBudget: {enabled: 'false'}", "disruptionBudget: {enabled: false}"),
        ("remote: {enabled: 'false'}", "remote: null"),
        ("zones: {enabled: 'true'}", "zones: {enabled: true}"),
        ("image: {repository: example.org/a, tag: '1.10'}", "image: example.org/a:1.10"),
        ("image: {registry: 'example.org:5000', tag: ''}", f"image: example.org:5000/hypercache:{__version__}"),
        (f"image: {{digest: '{DIGEST}'}}", f"image: hypercache@{DIGEST}"),
        ("image: {pullPolicy: Always, pullSecrets: [a]}", "{imagePullPolicy: Always, imagePullSecrets: [{name: a}]}"),
        ("persistence: {enabled: true, size: 9Gi, storageClass: a}", "storage: {size: 9Gi, className: a}"),
        ("settings: {memory: {maxmemory: 2gb}, Log.Format: text}", "settings: {memory.maxmemory: 2gb, log.format: text}"),
        ("{settings: {log.level: null}, nodeSelector: null, tolerations: null, existingSecret: null}", "{}"),
    ],
)
def test_other_spellings_give_the_same_objects(values, usual):
    assert objects(values) == objects(usual)


@pytest.mark.ecosystem
@pytest.mark.parametrize(
    "values",
    [
        "resources: {limits: {memory: 2048Mi, cpu: 1000m}}",
        "resources: {limits: {memory: 2147483648, cpu: 1}}",
        "resources: {requests: {cpu: 0.7}, limits: {cpu: 700m}}",
        "resources: {requests: null, limits: {memory: 1Gi}}",
        "resources: {limits: {memory: null}}",
        "resources: null",
        "proxy: {resources: {limits: {memory: 512Mi}}}",
    ],
)
def test_limits_that_kubernetes_accepts_are_rendered(values):
    assert objects(values)


@pytest.mark.ecosystem
def test_a_node_gets_the_choices_that_yaml_reads_as_booleans():
    settings = settings_of(
        "settings: {persistence.fsync: no, cluster.sharding: on, compression.codec: off, resp.debug_command: yes}"
    )
    found = settings.persistence.fsync, settings.cluster.sharding, settings.compression.codec, settings.resp.debug_command
    assert found == ("no", "on", "off", "yes")


@pytest.mark.ecosystem
def test_the_default_of_each_setting_is_accepted_and_reaches_the_node():
    def flat(settings):
        names = [name for name in setting_names() if not name.endswith(".listen")]
        return {name: getattr(getattr(settings, name.split(".")[0]), name.split(".")[1]) for name in names}

    assert flat(settings_of(json.dumps({"settings": flat(Settings())}))) == flat(Settings())


@pytest.mark.ecosystem
@pytest.mark.parametrize(
    "settings",
    [
        "{plugins.shop.size: 5, plugins.shop.open: true, plugins.shop.hosts: [a]}",
        "{plugins.shop: {size: 5, open: true, hosts: [a]}}",
        "{plugins: {strict: true, Shop: {size: 5, open: true, hosts: [a]}}}",
    ],
)
def test_the_settings_of_a_plugin_reach_the_node(settings):
    found = dict(settings_of(f"settings: {settings}").plugins.sections)
    assert found == {"shop.size": "5", "shop.open": "true", "shop.hosts": '["a"]'}


@pytest.mark.ecosystem
@pytest.mark.parametrize("settings", ["{jwt.staff.users: [a=b]}", "{jwt.staff: {users: [a=b]}}", "{jwt: {staff: {users: [a=b]}}}"])
def test_the_settings_of_a_further_issuer_reach_the_node(settings):
    assert settings_of(f"settings: {settings}").jwt.sections == (("staff.users", ("a=b",)),)


@pytest.mark.ecosystem
def test_the_chart_works_as_a_subchart(tmp_path):
    shutil.copytree(CHART, tmp_path / "charts" / "hypercache")
    dependency = {"name": "hypercache", "version": "*", "alias": "store", "condition": "store.enabled"}
    (tmp_path / "Chart.yaml").write_text(
        json.dumps({"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": [dependency]})
    )
    (tmp_path / "templates").mkdir()
    (tmp_path / "templates" / "tag.yaml").write_text("{kind: Tag, apiVersion: v1, metadata: {name: {{ .Values.store.image.tag }}}}")
    values = "{global: {team: a}, store: {enabled: true, image: {tag: v2}, settings: {persistence.fsync: no}}}"
    *found, tag = objects(values, chart=tmp_path)
    assert (node_of(found)["image"], tag["metadata"]["name"]) == ("hypercache:v2", "v2")
    assert "--set=persistence.fsync=no" in node_of(found)["args"]
    assert len(objects(values, "--set=store.enabled=false", chart=tmp_path)) == 1
    assert "nope" in render(values, "--set=store.nope=1", chart=tmp_path).stderr


def memory_values(limit, maxmemory, more=""):
    resources = f"resources: {{requests: {{memory: {limit}}}, limits: {{memory: {limit}}}}}"
    return f"{resources}\nsettings: {{memory: {{maxmemory: {maxmemory}}}, {more}}}"


@pytest.mark.parametrize(
    ("values", "expected"),
    [
        ("{}", ""),
        (memory_values("400Mi", maxmemory_for(400 << 20)), ""),
        (
            memory_values("400Mi", maxmemory_for(400 << 20) + 1),
            "a memory limit of 400 MiB holds a memory.maxmemory of at most 172mb",
        ),
        (memory_values("1G", "0.75GB"), "at most 587mb, not 768mb"),
        (memory_values("2Gi", "1gb", "memory.limit: 1gb"), "at most 640mb"),
        (memory_values("256Mi", 0), ""),
        (memory_values("256Mi", "$(SIZE)"), ""),
        (memory_values("8Gi", "2gb"), "storage.size is 5Gi, but a memory.maxmemory of 2048mb needs up to 8448Mi"),
        (memory_values("8Gi", "2gb", "persistence.mode: snapshot"), ""),
        (memory_values("16Gi", "8gb", "persistence.mode: none"), ""),
        ("resources: null", ""),
    ],
)
def test_the_chart_warns_of_a_maxmemory_that_its_memory_or_volume_cannot_hold(values, expected):
    rendered = render(values)
    installed = run("helm", "install", "cache", CHART, "--dry-run=client", "--values=-", given=values)
    assert (rendered.returncode, installed.returncode) == (0, 0), rendered.stderr + installed.stderr
    for text in (rendered.stdout, installed.stdout.partition("NOTES:")[2]):
        assert text.count("WARNING") == bool(expected)
        assert expected in text
