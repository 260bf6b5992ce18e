"""Real members renew their certificates, and send clients to hosts that they can reach and verify."""

import platform
import socket

import pytest
import redis
from click.testing import CliRunner

from hypercache.cli import main
from tests.certificates import CLUSTER, Files, Foreign, TestAuthority
from tests.conftest import NodeProcess, ProxyProcess, wait_until
from tests.harness.processes import ProcessCluster, member_key

pytestmark = pytest.mark.process

OTHER_INTERFACE = "127.0.0.9"


def doctor(member):
    return " ".join(CliRunner().invoke(main, ["doctor", "--admin", f"127.0.0.1:{member.admin_at}"]).output.split())


def with_tls(files):
    return f"resp_tls.certificate={files.certificate}", f"resp_tls.key={files.key}"


@pytest.mark.trial
def test_members_keep_their_certificates_until_all_have_the_new_ca(tmp_path):
    old, new = Foreign("old"), Foreign("new")
    files = [Files(*(tmp_path / f"{number}.{suffix}" for suffix in ("pem", "key", "ca"))) for number in (1, 2, 3)]

    def issue(number, authority):
        Foreign(f"node {number}", authority, f"hypercache://{CLUSTER}/{number}", "localhost").write(files[number - 1])

    def serves(member, authority):
        with redis.Redis("localhost", member.resp_at, ssl=True, ssl_ca_data=authority.pem.decode()) as client:
            return client.ping()

    with ProcessCluster(tmp_path, f"cluster.id={CLUSTER}", "node.id={number}", "node.name=n{number}") as cluster:
        for number, (each, role) in enumerate(zip(files, ("node", "node", "proxy"), strict=True), 1):
            issue(number, old)
            each.ca.write_bytes(old.pem)
            own = f"cluster_tls.certificate={each.certificate}", f"cluster_tls.key={each.key}", f"cluster_tls.ca={each.ca}"
            cluster.add(*own, *with_tls(each), role=role)
        first, second, proxy = cluster.members
        issue(1, new)
        wait_until(lambda: doctor(second).count("n1 keeps its old certificates") == 2)
        assert "is from an authority (CN=new) that is none of those in cluster_tls.ca" in doctor(second)
        assert serves(first, old)

        issue(2, new)
        for each in files[:2]:
            each.ca.write_bytes(new.pem)
        wait_until(lambda: doctor(second).count("n3 would reject the new certificate") == 2)
        assert serves(first, old)

        issue(3, new)
        files[2].ca.write_bytes(new.pem)
        wait_until(lambda: "resp_tls: loaded new" in proxy.log.read_text() and "keeps its old" not in doctor(second))
        assert all(serves(each, new) for each in cluster.members)
        second.kill()
        second.start()
        wait_until(second.is_ready)

        # A start loads any files.
        second.kill()
        issue(2, old)
        second.start()
        wait_until(lambda: "n1 cannot link to n2, because TLS fails: its certificate (CN=node 2) is from" in doctor(first))
        assert "start it, or remove it" not in doctor(first)


@pytest.mark.parametrize("listen", ["0", "off"])
def test_single_node_on_all_interfaces_reports_the_address_that_the_client_has_used(start_node, listen):
    node = start_node("--set=resp.password=secret", resp="0.0.0.0:0", listen=listen)
    for host in (OTHER_INTERFACE, "127.0.0.1"):
        with redis.Redis(host, node.resp_port, password="secret", decode_responses=True) as client:
            wait_until(lambda: client.execute_command("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster"))
            assert client.execute_command("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster") == [host, str(node.resp_port)]
        with redis.Redis(host, node.cluster_clients_port, password="secret", decode_responses=True) as client:
            assert client.execute_command("CLUSTER", "SLOTS")[0][2][0] == host
            assert f" {host}:{node.cluster_clients_port}@" in client.execute_command("CLUSTER", "NODES")


@pytest.mark.trial
def test_events_and_redirects_of_nodes_on_all_interfaces_have_the_address_that_the_client_has_used(start_node, tmp_path):
    options = [f"--set={each}" for each in ("resp.password=secret", "cluster.sharding=off", *member_key(tmp_path))]
    first = start_node(*options, resp="0.0.0.0:0")
    nodes = [first, *(start_node(*options, "--join", first.cluster, resp="0.0.0.0:0") for _ in range(2))]

    def redirect(node):
        with redis.Redis(OTHER_INTERFACE, node.cluster_clients_port, password="secret") as client:
            try:
                client.get("a")
            except redis.exceptions.MovedError as error:
                return error.host
        return None

    with redis.Redis(OTHER_INTERFACE, first.resp_port, password="secret") as client, client.pubsub() as events:
        events.subscribe("+switch-master")
        assert events.get_message(timeout=60)["type"] == "subscribe"
        client.execute_command("SENTINEL", "FAILOVER", "default")
        assert events.get_message(timeout=60)["data"].decode().split()[1::2] == [OTHER_INTERFACE] * 2
    wait_until(lambda: OTHER_INTERFACE in map(redirect, nodes))


@pytest.mark.parametrize("role", ["node", "proxy"])
def test_member_advertises_its_full_name_from_the_certificate(tmp_path, role):
    full = f"{platform.node().partition('.')[0]}.cache.test"
    files = TestAuthority(tmp_path).server("balancer.cache.test", full)
    with ProcessCluster(tmp_path, "resp.password=secret") as cluster:
        if role == "proxy":
            cluster.add()
        options = [f"--set={each}" for each in (*with_tls(files), "resp.password=secret", *member_key(tmp_path))]
        options += ["--resp=0.0.0.0:0", "--listen=0.0.0.0:0", "--admin=off"]
        options += [f"--join=127.0.0.1:{each.cluster_at}" for each in cluster.members]
        member = {"node": NodeProcess, "proxy": ProxyProcess}[role](tmp_path / "member", *options)
        try:
            member.wait_ready()
            with redis.Redis(port=member.resp_port, password="secret", ssl=True, ssl_cert_reqs="none") as client:
                assert client.execute_command("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")[0].decode() == full
        finally:
            member.kill()


def test_doctor_and_the_log_name_a_host_that_the_certificate_lacks(tmp_path):
    files = TestAuthority(tmp_path).server("cache-1.example.com")
    with ProcessCluster(tmp_path, *with_tls(files), "resp.advertise=cache-1") as cluster:
        node = cluster.add()
        wait_until(lambda: "clients to cache-1, but resp_tls.certificate is not for that host" in doctor(node))
        context = files.client_context(own=False)
        context.check_hostname = True
        with socket.create_connection(("127.0.0.1", node.resp_at)) as raw, pytest.raises(OSError, match="Hostname mismatch"):
            context.wrap_socket(raw, server_hostname="cache-1")
        wait_until(lambda: "TLS with" in node.log.read_text())
        assert "it has requested cache-1, and this side's certificate names cache-1.example.com" in node.log.read_text()
