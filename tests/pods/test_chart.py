"""The chart's pods with TLS, network policies and a full cache, through the operations of docs/guide/kubernetes.md."""

import itertools
import json
import socket
import ssl
import subprocess
from contextlib import closing

import pytest

from hypercache.admin._memory import maxmemory_for
from tests.conftest import program, wait_until
from tests.deployment.test_chart import output
from tests.pods.conftest import new_credentials
from tests.pods.kubelet import NAMESPACE
from tests.pods.kubernetes import LAG_SECONDS, Kubernetes
from tests.pods.load import PASSWORD, Connection, Ledger, Service, fill
from tests.pods.network import CLIENT, STRANGER, in_family
from tools.kubernetes_manifest import CHART, MANIFEST

pytestmark = pytest.mark.pods

MAXMEMORY_MIB = maxmemory_for(400 << 20) >> 20
RESOURCES = {"requests": {"memory": "400Mi"}, "limits": {"memory": "400Mi"}}
VALUES = {
    "tls": {"existingSecret": "certificate"},
    "resources": RESOURCES,
    "settings": {"memory.maxmemory": f"{MAXMEMORY_MIB}mb", "memory.policy": "volatile-lru"},
    "proxy": {"replicas": 2, "workers": 1, "resources": RESOURCES},
    "networkPolicy": {"enabled": True},
    "backup": {"enabled": True, "existingClaim": "backups"},
}
NAMES = [f"{each}.{NAMESPACE}.svc" for each in ("cache", "*.cache-nodes", "cache-proxy", "*.cache-proxies")]
"""The names that the guide requires of the certificate."""


class Release:
    """The release `cache`, and its clients."""

    def __init__(self, kubernetes, certificate):
        self.kubernetes = kubernetes
        self._options = []
        tls = ssl.create_default_context(cadata=certificate.decode())
        self.nodes, self.proxies = (service(kubernetes, name, tls) for name in ("cache", "cache-proxy"))
        self.ledger = Ledger(self.nodes, self.proxies)

    def upgrade(self, *values):
        """Install the chart, or change some values of the release."""
        self._options += [f"--set={each}" for each in values]
        options = [f"--namespace={NAMESPACE}", "--values=-", *self._options, *["--is-upgrade"] * bool(self.kubernetes.pods)]
        self.kubernetes.apply(output("helm", "template", "cache", CHART, *options, given=json.dumps(VALUES)))
        wait_for_services(self.kubernetes)

    def fill(self):
        size = MAXMEMORY_MIB << 20
        assert 0.25 < fill(self.nodes, 2 * size) <= 0.5, "the cache is full, and evicts"

    def operate(self, *arguments):
        """Run the command-line tool in the first pod."""
        address = [f"--url=rediss://:{PASSWORD}@{NAMES[0]}", "--ca=/run/secrets/tls/ca.crt"] if arguments[0] == "node" else []
        done = self.kubernetes.pods["cache-0"].container.execute("hypercache", *arguments, *address)
        assert done.returncode == 0, done.stdout

    def restarts(self):
        return {name: pod.exits for name, pod in self.kubernetes.pods.items() if pod.exits}


def service(kubernetes, name, tls=None):
    return Service(f"{name}.{NAMESPACE}.svc", lambda: [(each, 6379) for each in kubernetes.endpoints(name)], tls)


def wait_for_services(kubernetes):
    wait_until(lambda: all(pod.was_ready(LAG_SECONDS) for pod in kubernetes.pods.values()), what="the endpoints")


def connects(source, pod, port):
    try:
        socket.create_connection((pod.sandbox.address, port), 1, (source, 0)).close()
    except TimeoutError:
        return False
    return True


@pytest.fixture
def kubernetes(engine, network, tmp_path):
    with closing(Kubernetes(engine, network, tmp_path / "volumes")) as kubernetes:
        yield kubernetes


@pytest.fixture
def release(kubernetes, tmp_path):
    command = [program("openssl", "openssl"), "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=cache", "-days", "90"]
    command += ["-addext", "subjectAltName=" + ",".join(f"DNS:{name}" for name in NAMES), "-keyout", "tls.key", "-out", "tls.crt"]
    subprocess.run(command, cwd=tmp_path, check=True, capture_output=True)
    certificate, key = ((tmp_path / name).read_bytes() for name in ("tls.crt", "tls.key"))
    kubernetes.secrets = {
        "cache": new_credentials(),
        "certificate": {"tls.crt": certificate, "tls.key": key, "ca.crt": certificate},
    }
    release = Release(kubernetes, certificate)
    release.upgrade()
    return release


def test_the_manifest_forms_a_cluster(kubernetes):
    kubernetes.secrets["hypercache"] = new_credentials()
    kubernetes.apply(MANIFEST.read_text())
    wait_for_services(kubernetes)
    with Ledger(service(kubernetes, "hypercache")).during():
        doctor = kubernetes.pods["hypercache-0"].container.execute("hypercache", "doctor")
    assert doctor.returncode == 0, doctor.stdout
    other, status = (
        kubernetes.pods["hypercache-1"].container,
        ("hypercache", "status", "--admin=hypercache-0.hypercache-nodes:8379"),
    )
    assert "requires a login" in other.execute(*status).stdout
    logged_in = other.execute("env", f"REDISCLI_AUTH={PASSWORD}", *status)
    assert logged_in.returncode == 0, logged_in.stdout


@pytest.mark.skipif(not socket.has_dualstack_ipv6(), reason="the kernel has no IPv6")
@pytest.mark.parametrize("families", [(6,), (6, 4)], ids=["IPv6", "dual-stack"])
def test_pods_form_a_cluster_with_ipv6_and_each_port_accepts_both_families(kubernetes, network, families):
    network.families = families
    kubernetes.secrets = {"cache": new_credentials(), "remote": new_credentials()}
    values = {name: VALUES[name] for name in ("proxy", "backup")} | {"remote": {"enabled": True, "existingSecret": "remote"}}
    kubernetes.apply(output("helm", "template", "cache", CHART, f"--namespace={NAMESPACE}", "--values=-", given=json.dumps(values)))
    wait_for_services(kubernetes)
    with Ledger(service(kubernetes, "cache"), service(kubernetes, "cache-proxy")).during():
        kubernetes.delete("cache-1")
        wait_for_services(kubernetes)
    for name, ports in (("cache-0", {6379, 7379, 8379, 9379, 10379}), ("cache-proxy-0", {6379, 7379, 7380, 8379})):
        sandbox = kubernetes.pods[name].sandbox
        assert sandbox.listening_ports() == ports
        for family, port in itertools.product((4, 6), ports):
            socket.create_connection((in_family(sandbox.address, family), port), 5).close()
    doctor = kubernetes.pods["cache-0"].container.execute("hypercache", "doctor")
    assert doctor.returncode == 0, doctor.stdout
    job = kubernetes.run_job("cache-backup")
    assert job.container.status == 0, job.container.log


def test_the_network_policies_admit_someone_to_each_open_port_and_clients_only_to_theirs(release, kubernetes):
    kubernetes.secrets["remote"] = new_credentials()
    everyone = "podSelector.matchLabels.app\\.kubernetes\\.io/name=cache"
    remote = "remote.enabled=true", "remote.existingSecret=remote", f"networkPolicy.remote[0].{everyone}"
    release.upgrade(*remote, f"networkPolicy.monitoring[0].{everyone}", "preStopSeconds=0")
    for name, for_clients in (("cache-0", {6379, 9379}), ("cache-proxy-0", {6379})):
        pod = kubernetes.pods[name]
        ports = pod.sandbox.listening_ports()
        assert ports == {port for _, low, high in kubernetes.admitted(pod) for port in range(low, high + 1)}
        assert {port for port in ports if connects(CLIENT, pod, port)} == for_clients
        assert not connects(STRANGER, pod, 6379)


def test_a_rolling_update_and_a_backup_fail_no_request(release, kubernetes):
    release.fill()
    before = list(kubernetes.pods.values())
    with release.ledger.during():
        release.upgrade("podAnnotations.revision=2")
        job = kubernetes.run_job("cache-backup")
    assert not set(before) & set(kubernetes.pods.values())
    assert not release.restarts()
    assert job.container.status == 0, job.container.log
    (backup,) = kubernetes.claim("backups").glob("cache-*.backup")
    assert backup.stat().st_size > MAXMEMORY_MIB << 19


def test_keys_survive_the_loss_of_each_volume_in_turn(release, kubernetes):
    release.fill()
    for name, crashes in (("cache-0", False), ("cache-1", True), ("cache-2", False)):
        with release.ledger.during(is_planned=not crashes):
            kubernetes.delete(name, with_claim=True, crashes=crashes)
            wait_for_services(kubernetes)
    assert not release.restarts()


def test_scaling_up_down_and_up_again_with_the_old_claim_fails_no_request(release, kubernetes):
    def ask(*commands, address=None):
        with closing(Connection(release.nodes, address)) as connection:
            return connection.ask(*commands)

    release.fill()
    keys = [f"deleted:{number}" for number in range(50)]
    assert ask(*(("SET", key, "old") for key in keys)) == [b"OK"] * len(keys)
    with release.ledger.during():
        release.upgrade("replicas=4", "proxy.replicas=3")
        release.operate("node", "drain", "cache-3")
        release.upgrade("replicas=3", "proxy.replicas=2")
        release.operate("node", "remove", "cache-3")
        release.operate("node", "remove", "cache-proxy-2")
    assert ask(*(("DEL", key) for key in keys)) == [1] * len(keys)
    with release.ledger.during():
        release.upgrade("replicas=4")
    pod = kubernetes.pods["cache-3"]
    assert release.restarts() == {"cache-3": [1]}
    assert ask(*(("GET", key) for key in keys), address=(pod.sandbox.address, 6379)) == [None] * len(keys)
    assert list(kubernetes.claim("data-cache-3").glob("removed-2*/stores/*"))

    # Restarts in the same pod do not undo a removal.
    release.operate("node", "remove", "cache-3")
    wait_until(lambda: len(pod.exits) >= 4, what="two restarts")
    assert pod.exits[:4] == [1, 0, 1, 1]
    release.upgrade("replicas=3")
    release.ledger.check()
