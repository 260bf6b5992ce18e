"""The Helm chart, checked by Helm and by a real Kubernetes API server. Here pods are local processes; see tests/pods."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
import redis
import yaml

from tests.conftest import program, wait_until
from tests.deployment.test_manifests import HOSTS, containers, localized, passes, pod_commands
from tests.deployment.test_monitoring import get
from tools.kubernetes_manifest import CHART, MANIFEST, find, generated

pytestmark = pytest.mark.ecosystem

ALL_OPTIONS = [
    "--set=existingSecret=credentials,tls.existingSecret=certificate,storage.className=fast,imagePullSecrets[0].name=registry",
    "--set=networkPolicy.enabled=true,networkPolicy.monitoring[0].namespaceSelector.matchLabels.team=monitoring",
    "--set=serviceMonitor.enabled=true,backup.enabled=true,backup.existingClaim=backups,backup.keep=2",
    "--set=podAnnotations.inject=false,priorityClassName=high,podSecurityContext.fsGroupChangePolicy=OnRootMismatch",
    "--set=nodeSelector.pool=cache,tolerations[0].operator=Exists,kubernetesApi.enabled=true",
]
S3 = "--set=backup.enabled=true,backup.s3.url=s3://bucket/nightly/,backup.s3.existingSecret=aws"
PROXIES = "--set=proxy.replicas=2,proxy.workers=3"
REMOTE = [
    "--set=remote.enabled=true,remote.existingSecret=shared,remote.tls.existingSecret=remote-certificate,remote.advertise=east",
    "--set=remote.service.type=LoadBalancer,remote.service.annotations.internal=true",
    "--set=remote.service.loadBalancerSourceRanges[0]=10.1.0.0/16,networkPolicy.remote[0].ipBlock.cidr=10.1.0.0/16",
]
ZONES = ["--set=zones.enabled=true", "--kube-version=1.35.0"]
SERVICE_MONITORS = """
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: servicemonitors.monitoring.coreos.com}
spec:
  group: monitoring.coreos.com
  scope: Namespaced
  names: {plural: servicemonitors, kind: ServiceMonitor}
  versions:
    - {name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
"""


def tool(name):
    return find(name) or pytest.skip(f"{name} is not installed: make kubernetes")


def run(name, *arguments, kubeconfig=os.devnull, given=None):
    """Run helm or kubectl, which never see the user's own clusters."""
    environment = {"PATH": os.environ["PATH"], "HOME": str(Path(kubeconfig).parent) if kubeconfig != os.devnull else "/nonexistent"}
    command = [tool(name), f"--kubeconfig={kubeconfig}", *arguments]
    return subprocess.run(command, input=given, env=environment, capture_output=True, text=True, check=False, timeout=120)


def output(*arguments, **options):
    done = run(*arguments, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def rendered(*options):
    return {each["kind"]: each for each in yaml.safe_load_all(output("helm", "template", "cache", CHART, *options))}


def rendered_by_name(*options):
    objects = yaml.safe_load_all(output("helm", "template", "cache", CHART, *options))
    return {(each["kind"], each["metadata"]["name"]): each["spec"] for each in objects}


def make_certificate(folder, hosts):
    """Write the files of a TLS secret. The certificate is its own CA."""
    folder.mkdir(exist_ok=True)
    command = [program("openssl", "openssl"), "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=test", "-days", "30"]
    command += ["-addext", "subjectAltName=" + ",".join(f"IP:{host}" for host in hosts), "-keyout", "tls.key", "-out", "tls.crt"]
    subprocess.run(command, cwd=folder, check=True, capture_output=True)
    (folder / "ca.crt").write_bytes((folder / "tls.crt").read_bytes())


def test_the_manifest_is_generated_from_the_chart():
    assert MANIFEST.read_text() == generated(tool("helm")), "run make manifest"


@pytest.mark.parametrize("options", [[], [*ALL_OPTIONS, *ZONES, *REMOTE, PROXIES]], ids=["defaults", "all options"])
def test_the_chart_passes_helm_lint(options):
    assert "0 chart(s) failed" in output("helm", "lint", "--strict", CHART, *options)


@pytest.mark.parametrize(
    ("value", "cause"),
    [
        ("backup.enabled=true", "backup.existingClaim must"),
        ("backup.enabled=true,backup.existingClaim=backups,backup.keep=0", "backup.keep must"),
        ("replicas=2", "bootstrapExpect must"),
        ("replicas=6", "bootstrapExpect must"),
        ("zones.enabled=true", "requires Kubernetes 1.35"),
        ("settings.memory.maxmemory.value=1gb", "settings: memory.maxmemory must be one value"),
        ("proxy.replicas=1,proxy.workers=65", "proxy.workers must"),
    ],
)
def test_values_that_cannot_work_are_refused(value, cause):
    done = run("helm", "template", "cache", CHART, "--kube-version=1.34.0", f"--set={value}")
    assert done.returncode == 1
    assert cause in done.stderr


def test_recipe_for_service_accounts_gives_nodes_and_proxies_the_files_that_it_names(tmp_path):
    page = (CHART.parents[1] / "docs" / "guide" / "authentication.md").read_text()
    (tmp_path / "values.yaml").write_text(page.split("```yaml\n")[1].partition("```")[0])
    specs = [
        each
        for (kind, _), each in rendered_by_name(PROXIES, f"--values={tmp_path / 'values.yaml'}").items()
        if kind == "StatefulSet"
    ]
    assert len(specs) == 2
    for pod in (each["template"]["spec"] for each in specs):
        (container,) = pod["containers"]
        assert {"name": "kubernetes", "mountPath": "/run/secrets/kubernetes", "readOnly": True} in container["volumeMounts"]
        assert "kubernetes" in [each["name"] for each in pod["volumes"]]
        assert any("jwt.users" in each and "system:serviceaccount:shop:billing=billing" in each for each in container["args"])


def test_an_empty_list_of_peers_admits_nobody():
    policy = rendered("--set=networkPolicy.enabled=true", "--set-json=networkPolicy.clients=[]")["NetworkPolicy"]["spec"]
    assert [rule["from"] for rule in policy["ingress"]] == [[{"podSelector": policy["podSelector"]}]]


def test_proxies_require_the_label_with_the_index_of_a_pod():
    assert "requires Kubernetes 1.28" in run("helm", "template", "cache", CHART, "--kube-version=1.27.0", PROXIES).stderr


def test_network_policies_let_nodes_and_all_workers_reach_each_other():
    objects = rendered_by_name(PROXIES, "--set=networkPolicy.enabled=true", "--set-json=networkPolicy.clients=[]")
    nodes, proxies = ({"podSelector": objects["StatefulSet", name]["selector"]} for name in ("cache", "cache-proxy"))
    assert nodes != proxies
    assert {"from": [proxies], "ports": [{"port": 7379}]} in objects["NetworkPolicy", "cache"]["ingress"]
    assert objects["NetworkPolicy", "cache-proxy"]["ingress"] == [
        {"from": [nodes, proxies], "ports": [{"port": 7379, "endPort": 7382}]}
    ]


def test_only_nodes_get_the_remote_port_and_its_secrets():
    objects = rendered_by_name(*ALL_OPTIONS, *REMOTE, PROXIES)
    pod = objects["StatefulSet", "cache"]["template"]["spec"]
    (node,) = pod["containers"]
    secrets = {each["name"]: each["secret"]["secretName"] for each in pod["volumes"] if "secret" in each}
    mounted = {each["mountPath"]: secrets.get(each["name"]) for each in node["volumeMounts"]}
    settings = dict(each.split("=")[1:] for each in node["args"] if each.startswith("--set=remote"))
    files = [mounted[path.rpartition("/")[0]] for path in settings.values() if path.startswith("/")]
    assert files == ["shared", *["remote-certificate"] * 3]
    assert objects["Service", "cache-remote"]["ports"] == [{"name": "remote", "port": 10379, "targetPort": "remote"}]
    assert {"name": "remote", "containerPort": 10379} in node["ports"]
    assert {"from": [{"ipBlock": {"cidr": "10.1.0.0/16"}}], "ports": [{"port": 10379}]} in objects["NetworkPolicy", "cache"][
        "ingress"
    ]
    assert "remote" not in json.dumps(objects["StatefulSet", "cache-proxy"])


@pytest.mark.parametrize(
    ("values", "address", "node_port"),
    [
        ("remote.service.port=443", "cache-remote.$(NAMESPACE).svc:443", None),
        ("remote.advertise=[::1]", "[::1]:10379", None),
        ("remote.advertise=east:30379,remote.service.type=NodePort", "east:30379", 30379),
    ],
)
def test_nodes_advertise_the_service_of_the_remote_port(values, address, node_port):
    objects = rendered_by_name(f"--set=remote.enabled=true,remote.existingSecret=shared,{values}")
    assert f"--set=remote.advertise={address}" in objects["StatefulSet", "cache"]["template"]["spec"]["containers"][0]["args"]
    assert objects["Service", "cache-remote"]["ports"][0].get("nodePort") == node_port


def test_a_backup_to_s3_needs_no_claim():
    pod = rendered(S3)["CronJob"]["spec"]["jobTemplate"]["spec"]["template"]["spec"]
    (job,) = pod["containers"]
    assert """hypercache backup 's3://bucket/nightly'/"cache-""" in job["command"][-1]
    assert job["envFrom"] == [{"secretRef": {"name": "aws"}}]
    assert pod["volumes"][0] == {"name": "backup", "emptyDir": {}}


def test_the_cron_job_passes_sigterm_on_and_waits_for_the_cleanup(tmp_path):
    (job,) = rendered(*ALL_OPTIONS)["CronJob"]["spec"]["jobTemplate"]["spec"]["template"]["spec"]["containers"]
    (tmp_path / "cat").write_text("#!/bin/sh\n")
    (tmp_path / "hypercache").write_text(
        "#!/bin/sh\ntrap 'sleep 0.2; touch cleaned; exit 143' TERM\nkill $PPID\nfor i in `seq 300`; do sleep 0.1; done\n"
    )
    for name in ("cat", "hypercache"):
        (tmp_path / name).chmod(0o700)
    done = subprocess.run(job["command"], cwd=tmp_path, env={"PATH": f"{tmp_path}:{os.environ['PATH']}"}, check=False, timeout=120)
    assert (done.returncode, (tmp_path / "cleaned").exists()) == (143, True)


def test_the_cron_job_handles_sigterm_before_the_backup_starts(tmp_path):
    (job,) = rendered(*ALL_OPTIONS)["CronJob"]["spec"]["jobTemplate"]["spec"]["template"]["spec"]["containers"]
    (tmp_path / "cat").write_text("#!/bin/sh\nkill $PPID\n")
    (tmp_path / "cat").chmod(0o700)
    done = subprocess.run(job["command"], cwd=tmp_path, env={"PATH": f"{tmp_path}:{os.environ['PATH']}"}, check=False, timeout=120)
    # Without a handler the status would be -15, and as process 1 the shell would continue.
    assert done.returncode == 143


def test_an_api_server_accepts_the_manifest_and_the_chart(kubeconfig):
    def kubectl(*arguments, given=None):
        return output("kubectl", "--warnings-as-errors", *arguments, kubeconfig=kubeconfig, given=given)

    kubectl("label", "namespace", "default", "pod-security.kubernetes.io/warn=restricted")
    kubectl("apply", "-f", "-", given=SERVICE_MONITORS)
    kubectl("apply", "-f", MANIFEST)
    kubectl("wait", "--for=condition=Established", "crd/servicemonitors.monitoring.coreos.com")
    kubectl("apply", "-f", "-", given=output("helm", "template", "zoned", CHART, *ALL_OPTIONS, *ZONES, *REMOTE, S3))
    output("helm", "install", "cache", CHART, *ALL_OPTIONS, kubeconfig=kubeconfig)
    output("helm", "upgrade", "cache", CHART, *ALL_OPTIONS, "--set=replicas=7", kubeconfig=kubeconfig)
    sets = json.loads(kubectl("get", "statefulsets", "-o", "json"))["items"]
    assert {each["metadata"]["name"]: each["spec"]["replicas"] for each in sets} == {"cache": 7, "hypercache": 3, "zoned": 3}
    constraints = [constraint for each in sets for constraint in each["spec"]["template"]["spec"]["topologySpreadConstraints"]]
    assert [each["nodeTaintsPolicy"] for each in constraints] == ["Honor"] * 4
    output("helm", "upgrade", "cache", CHART, *ALL_OPTIONS, PROXIES, kubeconfig=kubeconfig)
    kubectl("apply", "-f", "-", given=output("helm", "template", "single", CHART, *ALL_OPTIONS, PROXIES, "--set=proxy.workers=0"))
    assert json.loads(kubectl("get", "statefulset", "cache-proxy", "-o", "json"))["spec"]["replicas"] == 2


def test_all_services_can_become_dual_stack_or_use_ipv6(kubeconfig):
    def families(release, *values):
        options = [PROXIES, "--set=remote.enabled=true,remote.existingSecret=shared", *(f"--set=service.{each}" for each in values)]
        output("helm", "upgrade", "--install", release, CHART, *options, kubeconfig=kubeconfig)
        found = output("kubectl", "get", "services", f"-lapp.kubernetes.io/instance={release}", "-ojson", kubeconfig=kubeconfig)
        return [each["spec"]["ipFamilies"] for each in json.loads(found)["items"]]

    assert families("cache") == [["IPv4"]] * 5
    assert families("cache", "ipFamilyPolicy=PreferDualStack") == [["IPv4", "IPv6"]] * 5
    assert families("other", "ipFamilies={IPv6}") == [["IPv6"]] * 5


def test_pods_with_tls_form_a_cluster_and_the_cron_job_backs_it_up(tmp_path):
    objects = rendered(*ALL_OPTIONS)
    (node,) = objects["StatefulSet"]["spec"]["template"]["spec"]["containers"]
    (job,) = objects["CronJob"]["spec"]["jobTemplate"]["spec"]["template"]["spec"]["containers"]
    command = [localized(each.replace("cache.default.svc", HOSTS[0]), tmp_path) for each in job["command"]]
    make_certificate(tmp_path / "secrets", HOSTS)
    volume = tmp_path / "backup"
    volume.mkdir()
    for name in ("cache-20200101T000000Z.backup", "cache-20200102T000000Z.backup", "cache-2-20200101T000000Z.backup"):
        (volume / name).touch()
    with containers(tmp_path, pod_commands(node, "cache-nodes")):
        wait_until(lambda: all(passes(host, "/health/ready") for host in HOSTS))
        assert redis.Redis(HOSTS[1], password="sesame", ssl=True, ssl_ca_certs=str(tmp_path / "secrets" / "ca.crt")).set("k", "v")
        environment = os.environ | {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
        subprocess.run(command, cwd=volume, env=environment, check=True, timeout=120)
    *kept, new = sorted(volume.iterdir())
    assert [each.name for each in kept] == ["cache-2-20200101T000000Z.backup", "cache-20200102T000000Z.backup"]
    assert new.stat().st_size > 0


def test_a_proxy_pod_serves_with_workers_and_returns_as_the_same_members(tmp_path):
    objects = rendered_by_name(*ALL_OPTIONS, "--set=replicas=1,bootstrapExpect=1,proxy.replicas=1")
    (node,), (proxy,) = (objects["StatefulSet", name]["template"]["spec"]["containers"] for name in ("cache", "cache-proxy"))
    for pod in (node, proxy):
        pod["args"] = [
            each.replace("$(INDEX)", "0").replace("=cache-nodes.$(NAMESPACE).svc", f"={HOSTS[0]}") for each in pod["args"]
        ]
    make_certificate(tmp_path / "secrets", HOSTS)

    def member_ids():
        return {each["id"] for each in json.loads(get(f"{HOSTS[0]}:8379", "/status"))["members"]}

    def check_proxy():
        wait_until(lambda: passes(HOSTS[1], "/health/ready"), what="the proxy's readiness")
        client = redis.Redis(HOSTS[1], password="sesame", ssl=True, ssl_ca_certs=str(tmp_path / "secrets" / "ca.crt"))
        assert client.set("k", "v")
        assert client.info("proxy")["workers"] == 2
        wait_until(lambda: len(member_ids()) == 4, what="the node, the proxy and its workers")
        return member_ids()

    with containers(tmp_path, [pod_commands(node, "cache-nodes")[0], pod_commands(proxy, "cache-proxies")[1]]) as lose_volume:
        members = check_proxy()
        lose_volume(HOSTS[1])
        assert check_proxy() == members
