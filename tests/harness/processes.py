"""A cluster of real processes on loopback."""

import json
import re
import signal
import socket
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any, Self
from urllib.error import HTTPError
from urllib.request import urlopen

import hiredis
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from hypercache.cli.dev.cluster import new_key, write_keys
from hypercache.resp.replies import bulks
from hypercache.testing.cluster.world import SHARDED
from tests.certificates import CLUSTER, TestAuthority
from tests.chaos.wires import BLOCKED, Weather, owner_of
from tests.conftest import PATIENCE_SECONDS, NodeProcess, free_port, free_port_block, wait_until
from tests.harness.cluster import Cluster, encoded
from tests.harness.relays import Relays

if TYPE_CHECKING:
    from collections.abc import Callable, Collection
    from pathlib import Path

_IDS_PER_REGION = 1000
_LOGIN_SETTINGS = {"resp.password", "resp.password_file", "resp.users_file", "resp_tls.clients"}


def member_key(directory: Path) -> list[str]:
    """Return the settings of members that share a key, and create its file if it is missing."""
    path = directory / "members.keys"
    if not path.exists():
        write_keys(path, new_key("members"))
    return ["security.auth=hmac", f"security.key_file={path}"]


def has_workers(options: Collection[str]) -> bool:
    """Return whether command-line options give a proxy workers."""
    return any(re.search(r"proxy\.workers=[1-9]", each) for each in options)


class Member(NodeProcess):
    """A cache node, proxy or storage node that keeps its ports across restarts."""

    def __init__(self, directory: Path, number: int, *options: str, role: str = "node") -> None:
        self.role = role
        self.number = number
        self.is_paused = False
        self.resp_at, self.admin_at = free_port(), free_port()
        self.cluster_at = free_port_block() if has_workers(options) else free_port()
        resp = "off" if role == "storage" else self.resp_at
        super().__init__(directory, f"--resp={resp}", f"--listen={self.cluster_at}", f"--admin={self.admin_at}", *options)

    @property
    def is_alive(self) -> bool:
        return self.process.poll() is None

    def pause(self) -> None:
        self.is_paused = True
        self.process.send_signal(signal.SIGSTOP)

    def resume(self) -> None:
        self.is_paused = False
        self.process.send_signal(signal.SIGCONT)

    def client(self, db: Any = 0, **options: Any) -> redis.Redis:
        """Return a redis-py client that never retries."""
        return redis.Redis(port=self.resp_at, db=db, retry=Retry(NoBackoff(), 0), socket_timeout=PATIENCE_SECONDS, **options)

    def page(self, path: str) -> Any:
        """Return an admin page; None while the port is closed."""
        try:
            with urlopen(f"http://127.0.0.1:{self.admin_at}{path}", timeout=PATIENCE_SECONDS) as answer:
                return json.load(answer)
        except HTTPError as error:
            with error:
                return json.load(error)
        except OSError:
            return None

    def is_ready(self) -> bool:
        return self.page("/health/ready") == {"status": "serving"}


class SocketClient:
    """A `tests.harness.cluster.Client` on a socket."""

    def __init__(self, port: int) -> None:
        self._socket = socket.create_connection(("127.0.0.1", port), PATIENCE_SECONDS)
        self._reader = hiredis.Reader()

    def ask(self, *command: object) -> Any:
        self.send(*command)
        return self.receive()

    def send(self, *command: object) -> None:
        self._socket.sendall(bulks(encoded(command)))

    def receive(self) -> Any:
        while (reply := self._reader.gets()) is False:
            if not (data := self._socket.recv(1 << 16)):
                return hiredis.ReplyError("the connection is closed")
            self._reader.feed(data)
        return reply

    def close(self) -> None:
        self._socket.close()


class ProcessCluster(Cluster):
    """A context manager that starts without members, and kills them at its end.

    Args:
        directory: holds the data and the logs.
        settings: ``section.key=value`` for every member. ``{number}`` stands for the member's number.
        tls: members authenticate each other with certificates.
        relayed: members reach each other through relays, which `partition` requires.
        region: clusters with TLS have the same ids unless this number differs.
        sharded: whether the nodes get ``cluster.sharding=on`` instead of the default.

    Attributes:
        has_key: whether new members get a shared key. They do anyway if the first one has a password or a users file.
    """

    def __init__(
        self, directory: Path, *settings: str, tls: bool = False, relayed: bool = False, region: int = 0, sharded: bool = True
    ) -> None:
        settings = (SHARDED, *settings) if sharded else settings
        self.has_key = False
        self.members: list[Member] = []
        self._directory = directory
        self._settings = settings
        self._region = region
        self._authority = TestAuthority(directory, cluster=CLUSTER + region) if tls else None
        self._cleanup = ExitStack()
        self._relays = self._cleanup.enter_context(Relays(self._dialler)) if relayed else None
        self._relay_ports: dict[int, int] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc: object) -> None:
        self._cleanup.close()

    @property
    def nodes(self) -> list[Member]:
        """The cache nodes."""
        return [each for each in self.members if each.role == "node"]

    @property
    def proxies(self) -> list[Member]:
        return [each for each in self.members if each.role == "proxy"]

    def node(self, number: int) -> Member:
        return self.members[number - 1]

    def node_id(self, number: int) -> int:
        """Return the id of a member in a cluster with TLS."""
        return self._region * _IDS_PER_REGION + number

    def program_settings(self) -> dict[str, Any]:
        """Return the settings with which a program connects to a cluster with TLS."""
        assert self._authority is not None
        files = self._authority.client()
        return {"cluster_tls.certificate": files.certificate, "cluster_tls.key": files.key, "cluster_tls.ca": files.ca}

    def add(self, *settings: str, role: str = "node") -> Member:
        """Start a member and wait for its ready line. A cache node's seeds are all live nodes; other roles get one seed."""
        number = len(self.members) + 1
        shared = [each.format(number=number) for each in self._settings]
        options = [
            f"--set={each}" for each in (*self._key_settings([*shared, *settings]), *shared, *self._tls_settings(number), *settings)
        ]
        seeds = [self._relay_ports.get(each.number, each.cluster_at) for each in self.nodes if each.is_alive]
        options += [f"--join=127.0.0.1:{port}" for port in (seeds if role == "node" else seeds[:1])]
        if self._relays is not None:
            self._relay_ports[number] = self._relays.add(number, lambda: self.node(number).cluster_at)
            options.append(f"--advertise=127.0.0.1:{self._relay_ports[number]}")
        member = Member(self._directory / f"{role}{number}", number, *options, role=role)
        self._cleanup.callback(member.kill)
        self.members.append(member)
        member.wait_ready()
        return member

    def form(self, *settings: str) -> list[Member]:
        """Start three cache nodes, and wait until all of them vote."""
        nodes = [self.add(*settings) for _ in range(3)]
        wait_until(lambda: len(nodes[0].page("/status")["voters"]) == 3, what="three voters")
        return nodes

    def start(self, *numbers: int) -> None:
        for number in numbers:
            self.node(number).start()

    def stop(self, *numbers: int) -> None:
        for number in numbers:
            self.node(number).process.terminate()
        for number in numbers:
            self.node(number).process.wait(PATIENCE_SECONDS)

    def kill(self, *numbers: int) -> None:
        for number in numbers:
            self.node(number).kill()

    def pause(self, *numbers: int) -> None:
        for number in numbers:
            self.node(number).pause()

    def resume(self, *numbers: int) -> None:
        for number in numbers:
            self.node(number).resume()

    def partition(self, some: Collection[int], others: Collection[int], *, one_way: bool = False) -> None:
        assert self._relays is not None, "a partition requires relayed=True"
        ways = [(source, target) for source in some for target in others]
        self._relays.set(ways if one_way else ways + [way[::-1] for way in ways], BLOCKED)

    def slow_down(self, round_trip: float, some: Collection[int], others: Collection[int]) -> None:
        """Add seconds to the round trip between two groups. 0 restores the links."""
        assert self._relays is not None, "a slow link requires relayed=True"
        ways = [(source, target) for source in some for target in others]
        self._relays.set(ways + [way[::-1] for way in ways], Weather(delay=round_trip / 2))

    def heal(self) -> None:
        if self._relays is not None:
            self._relays.heal()

    def is_ready(self, number: int) -> bool:
        return self.node(number).is_ready()

    def client(self, number: int) -> SocketClient:
        client = SocketClient(self.node(number).resp_at)
        self._cleanup.callback(client.close)
        return client

    def wait(self, condition: Callable[[], object], seconds: float = PATIENCE_SECONDS) -> None:
        wait_until(condition, seconds)

    def _key_settings(self, settings: list[str]) -> list[str]:
        """Return the settings for a shared key, if the first member has a login and no other node authentication."""
        if not self.members and self._authority is None:
            names = {each.partition("=")[0] for each in settings}
            self.has_key |= bool(names & _LOGIN_SETTINGS) and not names & {"security.auth", "security.insecure"}
        return member_key(self._directory) if self.has_key else []

    def _tls_settings(self, number: int) -> list[str]:
        if self._authority is None:
            return []
        node_id = self.node_id(number)
        files = self._authority.node(node_id)
        paths = [f"cluster_tls.certificate={files.certificate}", f"cluster_tls.key={files.key}", f"cluster_tls.ca={files.ca}"]
        return [f"node.id={node_id}", f"cluster.id={CLUSTER + self._region}", *paths]

    def _dialler(self, ports: tuple[int, int]) -> int:
        return owner_of(ports, {each.number: each.process.pid for each in self.members})
