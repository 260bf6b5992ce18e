"""Users files, configured passwords and commands in clusters of whole simulated nodes. Only real logins are checked."""

import random
from itertools import count
from typing import TYPE_CHECKING, Any

import pytest

from hypercache.admin.health import _source_reasons
from hypercache.net.auth.credentials import ANY_NODE, NodeCredential
from hypercache.net.auth.keyfile import add_key
from hypercache.testing.cluster._whole.directory import DataDirectory
from hypercache.testing.cluster._whole.world import WholeWorld
from tests.harness.simulated import SimulatedCluster

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.medium

ALL = "~* &* +@all"
ADMIN = f"user admin on >admin {ALL}"
OLD = (ADMIN, f"user ann on >old {ALL}", f"user bob on >bob {ALL}")
NEW = (ADMIN, f"user ann on >new {ALL}", "user default off")
LOGINS = ("", "ann old", "ann new", "bob bob")
BY_OLD, BY_NEW = {"", "ann old", "bob bob"}, {"ann new"}
NODES = (1, 2, 3)
WATCH_SECONDS = 2.5


class Members(SimulatedCluster):
    """Three nodes, each with its own users file if there are ``lines``, and with its own ``password``."""

    def __init__(self, directory: Path, *settings: str, lines: tuple[str, ...] = (), password: str = "") -> None:
        self._directory, self._versions = directory, count()
        add_key(directory / "keys", NodeCredential("members", ANY_NODE, bytes(range(32)), 0, 1 << 32))
        common = (
            "resp.databases=2",
            "security.auth=hmac",
            f"security.key_file={directory / 'keys'}",
            "security.insecure=false",
            *settings,
        )
        self.world = WholeWorld(1, [128] * 3, [0.0] * 3, common, None)
        for number in NODES:
            self.configure(number, password)
            if lines:
                self.write(lines, number)
        self.world.start()
        self.wait_ready(*NODES)

    def path(self, number: int) -> Path:
        return self._directory / f"users{number}"

    def write(self, lines: tuple[str, ...], *numbers: int) -> None:
        for number in numbers:
            # The comment changes the size, because virtual time does not change the file's date.
            self.path(number).write_text("\n".join((*lines, "#" * 200 * next(self._versions))))
            host, setting = self.world.hosts[number], f"resp.users_file={self.path(number)}"
            host.overrides = (*host.overrides, setting)

    def configure(self, number: int, password: str, second: str = "") -> None:
        """Set the passwords for a member's next start."""
        host = self.world.machines[number]
        host.overrides = (*host.overrides, f"resp.password={password}", f"resp.second_password={second}")

    def restart(self, *numbers: int) -> None:
        self.kill(*numbers, durable=True)
        self.start(*numbers)
        self.wait_ready(*numbers)
        self.run(0.5)

    def empty(self, number: int) -> None:
        """Kill a node, and delete its data directory."""
        self.kill(number)
        host: Any = self.world.hosts[number]
        host.directory = DataDirectory(number, host.points)

    def logged_in(self, number: int, login: str) -> Any:
        """Return a connection with a login such as "user password", or "" for none. Return None if the member refuses it."""
        client = self.client(number)
        if (not login or client.ask("AUTH", *login.split()) == b"OK") and client.ask("ECHO", "in") == b"in":
            return client
        client.close()
        return None

    def accepted(self, logins: Any, *numbers: int) -> set[str]:
        """Return the logins that work, which must be the same at these members, by default at all that run."""
        found = {}
        for number in numbers or [number for number, each in self.world.machines.items() if each.alive]:
            clients = {login: client for login in logins if (client := self.logged_in(number, login))}
            found[number] = set(clients)
            for client in clients.values():
                client.close()
        first, *others = found.values()
        assert all(each == first for each in others), found
        return first

    def command(self, number: int, line: str, login: str = "admin admin") -> Any:
        return self.logged_in(number, login).ask(*(word.strip('"') for word in line.split()))

    def findings(self) -> list[str]:
        reports = {number: self.node(number).server.users.differing_settings for number in self.running()}
        members = [{"name": f"n{number}", "report": {"differing_logins": each}} for number, each in reports.items()]
        return [text for _, text, _ in _source_reasons(members)]


# Users files


@pytest.mark.parametrize("way", ["all at once", "rolling", "running", "emptied"])
def test_a_changed_file_holds_on_every_member(tmp_path: Path, way: str) -> None:
    cluster = Members(tmp_path, lines=OLD)
    proxy = cluster.add_proxy()
    assert cluster.command(1, f"ACL SETUSER eve on >eve {ALL}") == b"OK"
    assert cluster.accepted(LOGINS) == BY_OLD
    bob = cluster.logged_in(proxy, "bob bob")
    if way in ("all at once", "running"):
        cluster.write(NEW, *NODES)
        cluster.run(WATCH_SECONDS) if way == "running" else cluster.restart(*NODES)
    else:
        for number in reversed(NODES):
            cluster.empty(number) if way == "emptied" else cluster.kill(number, durable=True)
            cluster.write(NEW, number)
            cluster.restart(number)
            assert cluster.accepted(BY_OLD, number) == set()
    assert cluster.accepted((*LOGINS, "eve eve")) == {*BY_NEW, "eve eve"}
    assert bob.is_closed
    assert cluster.findings() == []


def test_a_node_without_a_majority_refuses_what_its_file_has_revoked(tmp_path: Path) -> None:
    cluster = Members(tmp_path, lines=OLD)
    cluster.kill(*NODES, durable=True)
    cluster.write(NEW, 2)
    cluster.start(2)
    assert cluster.accepted(LOGINS, 2) == BY_NEW


@pytest.mark.parametrize("is_emptied", [False, True])
def test_a_stale_file_brings_no_login_back(tmp_path: Path, is_emptied: bool) -> None:
    cluster = Members(tmp_path, lines=OLD)
    cluster.write(NEW, *(NODES if is_emptied else (1, 2)))
    cluster.run(WATCH_SECONDS)
    if is_emptied:
        cluster.empty(3)
        cluster.write(OLD, 3)
    for _ in range(2):
        cluster.restart(3)
        assert cluster.accepted(LOGINS, 1, 2) == BY_NEW
        assert cluster.accepted(LOGINS, 3) == (set() if is_emptied else BY_NEW)
    assert [text.partition(":")[0] for text in cluster.findings()] == ["resp.users_file on n3 differs from the cluster's"]
    assert cluster.command(3, "ACL LOAD") == b"OK"
    assert cluster.accepted(LOGINS) == BY_OLD


def test_a_command_lasts_until_the_line_of_its_user_changes(tmp_path: Path) -> None:
    cluster = Members(tmp_path, lines=OLD)
    assert cluster.command(2, "ACL DELUSER bob") == 1
    assert cluster.command(3, "ACL SETUSER ann off") == b"OK"
    assert cluster.accepted(LOGINS) == {""}
    cluster.restart(*NODES)
    assert cluster.accepted(LOGINS) == {""}
    cluster.write((*NEW, OLD[2]), *NODES)
    cluster.run(WATCH_SECONDS)
    assert cluster.accepted(LOGINS) == BY_NEW


def test_a_saved_file_undoes_no_later_command_and_keeps_no_configured_password(tmp_path: Path) -> None:
    cluster = Members(tmp_path, lines=OLD, password="one")
    for line in (f"ACL SETUSER eve on >eve {ALL}", "ACL SAVE", "ACL SETUSER eve off"):
        assert cluster.command(2, line) == b"OK"
    cluster.run(WATCH_SECONDS)
    assert cluster.accepted(("eve eve", "one")) == {"one"}
    for number in NODES:
        cluster.configure(number, "two")
    cluster.restart(*NODES)
    assert cluster.command(2, "ACL LOAD") == b"OK"
    assert cluster.accepted(("eve eve", "one", "two")) == {"eve eve", "two"}


def test_an_invalid_file_is_reported_and_not_applied(tmp_path: Path) -> None:
    cluster = Members(tmp_path, lines=NEW)
    cluster.write((*OLD, "user eve +nonsense"), *NODES)
    cluster.run(WATCH_SECONDS)
    assert cluster.accepted(LOGINS) == BY_NEW
    (finding,) = cluster.findings()
    assert finding.startswith("resp.users_file on n1, n2, n3 differs from the cluster's: it cannot be used")
    cluster.write(NEW, *NODES)
    cluster.run(WATCH_SECONDS)
    assert cluster.findings() == []


def test_the_file_wins_below_feature_level_8_and_is_recorded_at_the_raise(tmp_path: Path) -> None:
    cluster = Members(tmp_path, "cluster.max_feature_level=7", lines=OLD)
    cluster.add_proxy()
    cluster.kill(*NODES, durable=True)
    cluster.write((*NEW, OLD[2]), *NODES)
    cluster.restart(*NODES)
    assert cluster.accepted(LOGINS) == {"ann new", "bob bob"}
    assert "requires feature level 8" in str(cluster.command(1, "CONFIG SET requirepass x"))
    assert cluster.command(1, "ACL DELUSER bob") == 1
    assert cluster.state.user_sources == b""
    assert cluster.command(1, "HYPERCACHE.NODE RAISE-FEATURE-LEVEL") == 8
    cluster.run(0.5)
    cluster.restart(*NODES)
    assert cluster.accepted(LOGINS) == BY_NEW


@pytest.mark.parametrize("is_held", [False, True])
def test_the_first_start_after_level_7_applies_a_changed_file_and_password(tmp_path: Path, is_held: bool) -> None:
    cluster = Members(tmp_path, "cluster.max_feature_level=7", lines=(*OLD, f"user default on >one {ALL}"), password="one")
    proxy = cluster.add_proxy("resp.password=one")
    cluster.kill(*NODES, proxy, durable=True)
    cluster.write((*NEW[:2], f"user bob off >bob {ALL}", f"user default on {ALL}"), *NODES)
    for number in (*NODES, proxy):
        cluster.configure(number, "two")
        cluster.world.machines[number].overrides += (f"cluster.max_feature_level={7 if is_held else 0}",)
    for _ in range(2):
        cluster.restart(*NODES, proxy)
        assert cluster.accepted((*LOGINS, *PASSWORDS)) == {"ann new", "two"}
    assert (cluster.state.feature_level, cluster.findings()) == (7 if is_held else 8, [])


@pytest.mark.parametrize("without_file", NODES)
def test_the_raise_to_level_8_undoes_no_command(tmp_path: Path, without_file: int) -> None:
    cluster = Members(tmp_path, "cluster.max_feature_level=7", password="one")
    for number in set(NODES) - {without_file}:
        cluster.write(OLD, number)
        cluster.restart(number)
    assert cluster.command(1, "ACL DELUSER bob") == 1
    assert cluster.command(1, "ACL SETUSER ann resetpass >new") == b"OK"
    assert cluster.command(1, "HYPERCACHE.NODE RAISE-FEATURE-LEVEL") == 8
    cluster.run(0.5)
    assert cluster.accepted(LOGINS) == {"ann new"}
    cluster.restart(*NODES)
    assert (cluster.accepted(LOGINS), cluster.findings()) == ({"ann new"}, [])


# Passwords

PASSWORDS = ("", "one", "two", "set")


@pytest.mark.parametrize("copy", ["none", "file", "command"])
def test_a_changed_password_ends_also_if_the_cluster_has_a_copy(tmp_path: Path, copy: str) -> None:
    cluster = Members(tmp_path, lines=(ADMIN, f"user default on >one {ALL}") if copy == "file" else (), password="one")
    cluster.add_proxy("resp.password=one")
    if copy == "command":
        assert cluster.command(1, "ACL SETUSER default resetpass >one >set", "one") == b"OK"
    for number in NODES:
        cluster.configure(number, "two")
    cluster.restart(*NODES)
    cluster.add_proxy("resp.password=one")
    assert cluster.accepted(PASSWORDS) == ({"two", "set"} if copy == "command" else {"two"})


def test_a_member_without_a_password_requires_that_of_the_others_until_none_has_one(tmp_path: Path) -> None:
    cluster = Members(tmp_path, password="one")
    cluster.add_proxy()
    cluster.configure(3, "")
    cluster.empty(3)
    cluster.restart(3)
    assert cluster.accepted(PASSWORDS) == {"one"}
    for number, expected in ((1, {"one"}), (2, {""})):
        cluster.configure(number, "")
        cluster.restart(number)
        assert cluster.accepted(PASSWORDS) == expected


def test_nopass_in_the_file_does_not_remove_the_configured_password(tmp_path: Path) -> None:
    assert Members(tmp_path, lines=(f"user default on nopass {ALL}",), password="one").accepted(PASSWORDS) == {"one"}


@pytest.mark.parametrize("password", ["", "one"])
@pytest.mark.parametrize("is_at_proxy", [False, True])
def test_config_set_requirepass_covers_the_cluster(tmp_path: Path, password: str, is_at_proxy: bool) -> None:
    cluster = Members(tmp_path, password=password)
    proxy = cluster.add_proxy()
    cluster.kill(3, durable=True)
    at = proxy if is_at_proxy else 2
    assert cluster.command(at, "CONFIG SET requirepass set", password) == b"OK"
    assert cluster.accepted(PASSWORDS) == {"set"}
    assert [cluster.command(each, "CONFIG GET requirepass", "set")[1] for each in (at, 1)] == [b"set", b""]
    cluster.restart(3)
    cluster.add_proxy("resp.password=two")
    cluster.restart(*NODES)
    assert cluster.accepted(PASSWORDS) == {"set"}
    assert cluster.command(at, "CONFIG SET requirepass-second two", "set") == b"OK"
    assert cluster.accepted(PASSWORDS) == {"set", "two"}
    assert cluster.command(at, 'CONFIG SET requirepass ""', "set") == b"OK"
    assert cluster.accepted(PASSWORDS) == {""}


@pytest.mark.parametrize("kind", ["proxy", "new node", "restarted node"])
def test_a_starting_member_serves_no_key_without_the_password(tmp_path: Path, kind: str) -> None:
    cluster = Members(tmp_path)
    key = cluster.key_of(1)
    assert cluster.ask(1, "SET", key, "secret") == b"OK"
    cluster.empty(3) if kind == "new node" else cluster.kill(3, durable=True)
    assert cluster.ask(1, "CONFIG", "SET", "requirepass", "set") == b"OK"
    cluster.start(3)
    number = cluster.world.add_proxy().number if kind == "proxy" else 3
    asked = []
    while not cluster.is_ready(number):
        asked += [cluster.send(number, "GET", key), cluster.send(number, "SET", key, "overwritten")]
        cluster.run(0.01)
    cluster.run(1.0)
    assert asked
    assert [each for each in asked if each and not isinstance(each[0], Exception)] == []
    assert cluster.logged_in(number, "set").ask("GET", key) == b"secret"


def test_a_proxy_that_cannot_join_accepts_no_client(tmp_path: Path) -> None:
    cluster = Members(tmp_path)
    cluster.kill(*NODES)
    proxy = cluster.world.add_proxy("resp.password=one").number
    for command in (("PING",), ("INFO",), ("HELLO", 3), ("AUTH", "one")):
        assert "has not joined" in str(cluster.ask(proxy, *command))


def test_a_member_without_a_password_answers_only_probes_until_it_joins(tmp_path: Path) -> None:
    cluster = Members(tmp_path, password="one")
    cluster.kill(*NODES, durable=True)
    client = cluster.client(proxy := cluster.world.add_proxy().number)
    assert b"proto" in client.ask("HELLO", 2)
    assert client.ask("PING") == b"PONG"
    assert b"redis_version" in client.ask("INFO")
    for command in (("GET", "key"), ("SUBSCRIBE", "news"), ("CLIENT", "TRACKING", "ON", "BCAST"), ("CONFIG", "GET", "*")):
        assert "has not joined" in str(client.ask(*command))
    cluster.start(*NODES)
    cluster.wait(lambda: cluster.logged_in(proxy, "default one"))
    for command in (("PING",), ("INFO",), ("HELLO", 2), ("GET", "key")):
        assert "NOAUTH" in str(client.ask(*command))


def test_a_cut_off_member_keeps_its_users_until_it_is_back(tmp_path: Path) -> None:
    cluster = Members(tmp_path, lines=OLD)
    bob = cluster.logged_in(3, "bob bob")
    cluster.partition([3], [1, 2])
    assert cluster.command(1, "ACL DELUSER bob") == 1
    assert (cluster.accepted(["bob bob"], 1, 2), cluster.accepted(["bob bob"], 3)) == (set(), {"bob bob"})
    cluster.heal()
    cluster.wait(lambda: bob.is_closed)


def test_a_transaction_cannot_set_the_password(tmp_path: Path) -> None:
    cluster = Members(tmp_path)
    client = cluster.client(1)
    client.ask("MULTI")
    client.ask("CONFIG", "SET", "requirepass", "set")
    assert "transaction" in str(client.ask("EXEC"))
    assert cluster.accepted(PASSWORDS) == {""}


# Random histories


class Model:
    """The logins that the manual promises. Files change on one node first, and on the others later."""

    def __init__(self) -> None:
        self.file = {"ann": "a0", "bob": "b0"}
        self.users = dict(self.file)
        self.password = "p0"
        self.ever = {"", "p0", "ann a0", "bob b0"}

    @property
    def lines(self) -> tuple[str, ...]:
        return (ADMIN, *(f"user {name} on >{password} {ALL}" for name, password in self.file.items()))

    def edit(self, name: str, password: str | None) -> None:
        if password is not None:
            self.file[name] = self.users[name] = password
        elif self.file.pop(name, None):
            self.users.pop(name, None)

    def logins(self) -> set[str]:
        valid = {self.password, *(f"{name} {password}" for name, password in self.users.items())}
        self.ever |= valid
        return valid


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_logins_follow_the_model(tmp_path: Path, seed: int) -> None:
    rng, model = random.Random(seed), Model()
    cluster = Members(tmp_path, lines=model.lines, password=model.password)
    proxy, configured, current = cluster.add_proxy(), model.password, set(NODES)
    for step in range(1, 25):
        name, number, fresh = rng.choice(("ann", "bob", "eve")), rng.choice(NODES), f"x{step}"
        anywhere = rng.choice((*NODES, proxy))
        match rng.choice(("edit", "edit", "spread", "setuser", "deluser", "config set", "password", "restart", "empty")):
            case "edit":
                model.edit(name, rng.choice((fresh, None)))
                current = {rng.choice(sorted(current))}
                cluster.write(model.lines, *current)
                cluster.restart(*current) if rng.random() < 0.5 else cluster.run(WATCH_SECONDS)
            case "spread":
                current.add(number)
                cluster.write(model.lines, number)
                cluster.run(WATCH_SECONDS)
            case "setuser":
                model.users[name] = fresh
                assert cluster.command(anywhere, f"ACL SETUSER {name} reset on >{fresh} {ALL}") == b"OK"
            case "deluser":
                assert cluster.command(anywhere, f"ACL DELUSER {name}") == (model.users.pop(name, None) is not None)
            case "config set":
                model.password = fresh
                assert cluster.command(anywhere, f"CONFIG SET requirepass {fresh}") == b"OK"
            case "password":
                model.password = configured = fresh
                for each in NODES:
                    cluster.configure(each, configured)
                cluster.restart(*NODES)
            case "restart":
                cluster.restart(*rng.sample((*NODES, proxy), rng.randint(1, 4)))
            case "empty" if current - {number}:
                cluster.empty(number)
                cluster.restart(number)
                # With a stale file it may refuse more, but no member accepts a revoked login.
                valid = model.logins()
                assert all(cluster.accepted(sorted(model.ever), each) <= valid for each in (*NODES, proxy))
                current.add(number)
                cluster.write(model.lines, number)
                cluster.run(WATCH_SECONDS)
        valid = model.logins()
        assert cluster.accepted(sorted(model.ever)) == valid, step
