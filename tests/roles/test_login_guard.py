"""While clients must log in, the ports between nodes require proof, or stay closed."""

import signal
import socket
from typing import TYPE_CHECKING

import pytest
from click.testing import CliRunner

from hypercache.cli.main import main
from hypercache.errors import ConfigurationError
from hypercache.wire import Decoder, ErrorCode
from hypercache.wire.messages import GenericError, RemoteRequest, ReplicateData, ReplicateResponse
from tests.certificates import TestAuthority
from tests.conftest import PATIENCE_SECONDS, free_port, wait_until
from tests.harness.processes import Member, ProcessCluster
from tests.harness.simulated import SimulatedCluster

if TYPE_CHECKING:
    from pathlib import Path

GUARDED = "security.insecure=false"
FIX = "run hypercache keygen FILE"
REMOTE_REQUEST = RemoteRequest(0, b"")
LOGINS = [
    "CONFIG SET requirepass secret",
    "ACL SETUSER default off",
    "ACL SETUSER default >secret",
    "ACL SETUSER default resetpass",
    "ACL SETUSER default -@dangerous",
    "ACL SETUSER default -acl|setuser resetkeys ~public:*",
]


def write_as_base_peer(connection: socket.socket) -> object:
    """Send a write, and return the class of the response; None if the connection is closed."""
    try:
        connection.sendall(ReplicateData(1, 0, "", b"k", b"overwritten").encode_frame())
        return next(map(type, Decoder().feed(connection.recv(4096))), None)
    except ConnectionError:
        return None


def connected(member: Member) -> socket.socket:
    return socket.create_connection(("127.0.0.1", member.cluster_at), PATIENCE_SECONDS)


@pytest.mark.medium
def test_a_login_is_refused_while_members_have_no_credential() -> None:
    cluster = SimulatedCluster(2, GUARDED)
    for number in (1, cluster.add_proxy()):
        for command in LOGINS:
            assert FIX in str(cluster.ask(number, *command.split())), command
    cluster.kill(2)
    assert FIX in str(cluster.ask(1, *LOGINS[0].split()))
    assert cluster.ask(1, "ACL", "WHOAMI") == b"default"


@pytest.mark.medium
def test_rules_that_anyone_can_undo_need_no_credential() -> None:
    cluster = SimulatedCluster(2, GUARDED)
    assert cluster.ask(1, "ACL", "SETUSER", "default", "-@write") == b"OK"
    assert cluster.ask(1, "ACL", "SETUSER", "ann", "on", ">secret") == b"OK"


@pytest.mark.medium
def test_a_proxy_that_alone_has_a_password_does_not_start() -> None:
    with pytest.raises(ConfigurationError, match=FIX):
        SimulatedCluster(1, GUARDED).add_proxy("resp.password=secret")


@pytest.mark.slow
def test_a_node_with_only_a_password_lets_no_proxy_join(tmp_path: Path) -> None:
    with ProcessCluster(tmp_path) as cluster:
        node = cluster.add("resp.password=secret", "security.auth=none")
        with node.client(password="secret") as client, connected(node) as stranger:
            client.set("k", "private")
            assert write_as_base_peer(stranger) is GenericError
            proxy = Member(tmp_path / "proxy", 2, f"--join=127.0.0.1:{node.cluster_at}", role="proxy")
            try:
                wait_until(lambda: FIX in proxy.log.read_text() and FIX in node.log.read_text())
            finally:
                proxy.kill()
            assert client.get("k") == b"private"
            assert len(client.execute_command("HYPERCACHE.NODE", "LIST")) == 1


@pytest.mark.slow
def test_the_port_follows_the_default_user_also_after_a_restart(tmp_path: Path) -> None:
    with ProcessCluster(tmp_path) as cluster:
        node = cluster.add()
        admin = cluster.client(1)
        assert admin.ask("ACL", "SETUSER", "admin", "on", ">secret", "+@all", "~*") == admin.ask("AUTH", "admin", "secret") == b"OK"
        for command in LOGINS:
            assert admin.ask("CONFIG", "SET", "requirepass", "") == b"OK"
            assert admin.ask("ACL", "SETUSER", "default", "on", "nopass", "+@all", "allkeys") == b"OK"
            with connected(node) as early:
                assert write_as_base_peer(early) is ReplicateResponse
                assert admin.ask(*command.split()) == b"OK"
                assert write_as_base_peer(early) is None, command
            with connected(node) as late:
                assert write_as_base_peer(late) is GenericError, command
        cluster.stop(1)
        node.start()
        node.wait_ready()
        with connected(node) as stranger:
            assert write_as_base_peer(stranger) is GenericError


@pytest.mark.slow
def test_a_cluster_with_only_a_password_starts_again_with_a_key(tmp_path: Path) -> None:
    with ProcessCluster(tmp_path, "resp.password=secret", "security.insecure=true", "persistence.mode=log") as cluster:
        nodes = [cluster.add(), cluster.add()]
        with nodes[0].client(password="secret") as client:
            client.set("k", "kept")
        cluster.stop(1, 2)
        for node in nodes:
            node._options += (f"--set={GUARDED}",)
        # The founder has no cluster.join. Its data directory shows that it has members.
        cluster.start(1)
        assert nodes[0].process.wait(PATIENCE_SECONDS) and FIX in nodes[0].log.read_text()
        assert CliRunner().invoke(main, ["keygen", str(tmp_path / "keys")]).exit_code == 0
        for node in nodes:
            node._options += ("--set=security.auth=hmac", f"--set=security.key_file={tmp_path / 'keys'}")
            node.start()
        wait_until(lambda: all(node.is_ready() for node in nodes))
        with nodes[1].client(password="secret") as client:
            assert client.get("k") == b"kept"


@pytest.mark.slow
def test_a_reload_adds_no_login_while_members_have_no_credential(tmp_path: Path) -> None:
    config, users = tmp_path / "node.toml", tmp_path / "users"
    config.write_text("")
    users.write_text("user ann on >secret\n")
    with ProcessCluster(tmp_path) as cluster:
        other = cluster.add()
        options = (f"--config={config}", f"--set=resp.users_file={users}", f"--join=127.0.0.1:{other.cluster_at}")
        node = Member(tmp_path / "second", 2, *options)
        try:
            node.wait_ready()
            config.write_text('resp.password = "secret"\n')
            node.process.send_signal(signal.SIGHUP)
            users.write_text("user default off\n")
            wait_until(lambda: node.log.read_text().count(FIX) >= 2)
            assert "closing the links" not in node.log.read_text()
            with node.client() as client:
                assert client.set("k", "v")
        finally:
            node.kill()


@pytest.mark.slow
def test_a_client_certificate_does_not_open_the_remote_port(tmp_path: Path) -> None:
    authority, port = TestAuthority(tmp_path), free_port()
    own = authority.remote("east")
    with ProcessCluster(tmp_path) as cluster:
        cluster.add(f"remote.listen={port}", *(f"remote_tls.{name}={getattr(own, name)}" for name in ("certificate", "key", "ca")))
        for files, is_refused in ((authority.client("billing"), True), (authority.remote("west"), False)):
            with files.client_context().wrap_socket(socket.create_connection(("127.0.0.1", port), PATIENCE_SECONDS)) as connection:
                connection.sendall(REMOTE_REQUEST.encode_frame())
                (response,) = Decoder().feed(connection.recv(4096))
            assert (getattr(response, "error_code", 0) == ErrorCode.NOT_AUTHORIZED) == is_refused, response


@pytest.mark.slow
def test_the_last_member_of_a_cluster_starts_with_only_a_password(tmp_path: Path) -> None:
    with ProcessCluster(tmp_path, "node.id={number}") as cluster:
        node, other = cluster.add(), cluster.add()
        assert cluster.ask(1, "HYPERCACHE.NODE", "REMOVE", other.number) == b"OK"
        wait_until(lambda: len(node.page("/status")["members"]) == 1)
        cluster.stop(1)
        node._options += (f"--set={PASSWORD}",)
        node.start()
        node.wait_ready()
        with node.client(password="secret") as client, connected(node) as stranger:
            assert client.set("k", "private")
            assert write_as_base_peer(stranger) is GenericError


@pytest.mark.slow
@pytest.mark.parametrize(("mode", "response"), [("", GenericError), (":mode=666", ReplicateResponse)])
def test_the_cluster_port_is_no_way_around_the_mode_of_a_socket(tmp_path: Path, mode: str, response: type) -> None:
    node = Member(tmp_path, 1, f"--resp=unix:{tmp_path}/s{mode}")
    try:
        wait_until(node.is_ready)
        with connected(node) as stranger:
            assert write_as_base_peer(stranger) is response
    finally:
        node.kill()


@pytest.mark.slow
def test_a_storage_node_without_a_password_serves_only_members(tmp_path: Path) -> None:
    with ProcessCluster(tmp_path, "persistence.mode=storage") as cluster:
        cluster.add(PASSWORD)
        with connected(cluster.add(role="storage")) as stranger:
            assert write_as_base_peer(stranger) is GenericError
        keyless = Member(tmp_path / "keyless", 3, f"--set={JOIN}", f"--set={PASSWORD}", role="storage")
        try:
            assert keyless.process.wait(PATIENCE_SECONDS) and FIX in keyless.log.read_text()
        finally:
            keyless.kill()


@pytest.mark.slow
def test_a_relayed_link_carries_the_members_certificates(tmp_path: Path) -> None:
    with ProcessCluster(tmp_path, PASSWORD, tls=True, relayed=True) as cluster:
        nodes = cluster.form()
        cluster.partition([2], [3])
        wait_until(lambda: all("relays the link" in node.log.read_text() for node in nodes[1:]))


JOIN, PASSWORD = "cluster.join=127.0.0.1:1", "resp.password=secret"


@pytest.mark.medium
@pytest.mark.parametrize(
    ("settings", "is_valid"),
    [
        (f"{PASSWORD}", True),
        (f"{JOIN}", True),
        (f"{JOIN} {PASSWORD}", False),
        (f"{JOIN} {PASSWORD} security.insecure=true", True),
        (f"{JOIN} resp.users_file=USERS", False),
        (f"{JOIN} resp_tls:node resp_tls.clients=require", False),
        (f"{JOIN} {PASSWORD} cluster_tls:node", True),
        (f"{JOIN} {PASSWORD} cluster_tls:node cluster_tls.clients=none", False),
        (f"{JOIN} {PASSWORD} cluster_tls:nameless", False),
        (f"{JOIN} cluster_tls:nameless", True),
        (f"{JOIN} cluster_tls:nameless cluster.listen=0.0.0.0:7000", False),
        (f"{JOIN} resp.listen=unix:s", False),
        (f"{JOIN} resp.listen=unix:s:660", False),
        (f"{JOIN} resp.listen=unix:s:mode=770 resp_cluster.listen=off", False),
        (f"{JOIN} resp.listen=off resp_cluster.listen=unix:s", False),
        (f"{JOIN} resp.listen=unix:s cluster_tls:node", True),
        (f"{JOIN} resp.listen=unix:s:mode=666", True),
        (f"{JOIN} resp.listen=unix:s:777", True),
        (f"{JOIN} resp.listen=unix:s resp_cluster.listen=7002", True),
        (f"{JOIN} resp.listen=off", True),
        ("resp.listen=unix:s", True),
        ("resp.listen=unix:s remote.listen=7001", False),
        (f"{PASSWORD} remote.listen=7001", False),
        (f"{PASSWORD} remote.listen=7001 remote_tls:nameless", True),
    ],
)
def test_config_validate_names_the_missing_credential(tmp_path: Path, settings: str, is_valid: bool) -> None:
    authority, users = TestAuthority(tmp_path), tmp_path / "users"
    users.write_text("user default off\n")
    certificates = {"node": authority.node(1), "nameless": authority.remote("any")}
    given = [f"node.data_dir={tmp_path}"]
    for each in settings.replace("USERS", str(users)).split():
        section, _, kind = each.partition(":")
        if kind in certificates:
            given += [f"{section}.{name}={getattr(certificates[kind], name)}" for name in ("certificate", "key", "ca")]
        else:
            given.append(each)
    (tmp_path / "node.toml").write_text("".join('{} = "{}"\n'.format(*each.split("=", 1)) for each in given))
    result = CliRunner().invoke(main, ["config", "validate", str(tmp_path / "node.toml")])
    assert (result.exit_code == 0, FIX in result.output) == (is_valid, not is_valid), result.output
