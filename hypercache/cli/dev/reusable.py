"""A local cluster that tests share, and that is reset between them. The pytest fixture uses it."""

import os
import shutil
import socket
import ssl
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final

from hypercache.cli.dev.cluster import HOST, LocalCluster
from hypercache.config import given_settings, read_settings
from hypercache.config.toml import as_toml_value
from hypercache.errors import ConfigurationError
from hypercache.transfer.connection import CommandParser, ReplyError, pack

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from pathlib import Path

_START_SECONDS: Final = 60.0
_REPLY_SECONDS: Final = 5.0
"""How long a reset waits for a node. A test may have paused it."""
_POLL_SECONDS: Final = 0.01
_RECEIVE_BYTES: Final = 1 << 16
_SHOWN_LINES_COUNT: Final = 20
_START_ATTEMPTS_COUNT: Final = 3
"""Another process can take a free port before the node has bound it."""
_FAILOVER_VOTERS_COUNT: Final = 3

_RESERVED: Final = ("resp.listen", "resp_cluster.listen", "cluster.listen", "node.data_dir", "node.id")
_SHARED_WITH_PROGRAMS: Final = ("security.", "compression.", "cluster_tls.", "cluster.id", "cluster.max_frame")
_CLEAR_CLUSTER: Final = ("FLUSHALL", "SCRIPT FLUSH", "FUNCTION FLUSH")
_CLEAR_NODE: Final = ("SLOWLOG RESET", "ACL LOG RESET", "CONFIG RESETSTAT")
_LIST_NODE: Final = ("CONFIG GET *", "ACL LIST", "HYPERCACHE.STORE LIST")
"""What a reset cannot clear. If these replies change, the processes are replaced."""
_MEMBER_FIELDS: Final = (b"id", b"state", b"vnodes", b"level")
_ACTIVE_FLAGS: Final = frozenset("bPO")
"""The flags in CLIENT LIST of clients that act without a further request: blocked, subscribed, or running MONITOR."""


def as_overrides(settings: Mapping[str, Any]) -> tuple[str, ...]:
    """Return settings by name as sorted ``section.key=value`` texts. Raises ConfigurationError if one is invalid."""
    if faults := given_settings(settings).faults:
        raise ConfigurationError("; ".join(faults))
    if reserved := [name for name in _RESERVED if name in settings]:
        raise ConfigurationError(f"{reserved[0]} cannot be set, because the fixture chooses it")
    texts = {name: as_toml_value(value) if isinstance(value, list | tuple | dict) else value for name, value in settings.items()}
    return tuple(f"{name}={text}" for name, text in sorted(texts.items()))


class _Session:
    """A connection with a short timeout. Raises OSError if the node does not answer, or refuses the login."""

    def __init__(self, port: int, ca: Path | None, password: str, seconds: float) -> None:
        self._parser = CommandParser()
        self._socket = socket.create_connection((HOST, port), seconds)
        try:
            if ca is not None:
                self._socket = ssl.create_default_context(cafile=ca).wrap_socket(self._socket, server_hostname=HOST)
            if password:
                self._exchange([pack("AUTH", password)])
            self.ask("CLIENT UNPAUSE")
        except OSError:
            self.close()
            raise

    def ask(self, *commands: str) -> list[Any]:
        """Run commands in a pipeline and return their replies. Raises OSError for an error reply."""
        replies = self._exchange([pack(*command.split()) for command in commands])
        for reply in replies:
            if isinstance(reply, ReplyError):
                raise OSError(str(reply))
        return replies

    def close(self) -> None:
        self._socket.close()

    def _exchange(self, requests: Sequence[bytes]) -> list[Any]:
        self._socket.sendall(b"".join(requests))
        replies: list[Any] = []
        while len(replies) < len(requests):
            if not (data := self._socket.recv(_RECEIVE_BYTES)):
                raise ConnectionError("the node closed the connection")
            replies += self._parser.parse(data)
        return replies


class ReusableCluster:
    """Cache nodes that keep their ports and certificates, also when their processes are replaced.

    The nodes inherit the settings in the environment, and ``overrides`` take precedence. ``plugins`` has a directory for
    each node's ``PYTHONPATH``, or None.

    Attributes:
        local: the members and their CA.
        password: the default user's password, or an empty string.
    """

    def __init__(
        self, directory: Path, count: int, overrides: Sequence[str], *, tls: bool, plugins: Sequence[Path | None] = ()
    ) -> None:
        self._directory = directory
        self._count = count
        self._tls = tls
        self._overrides = overrides
        self._plugins = list(plugins) or [None] * count
        self._restarter = ThreadPoolExecutor(1)  # a node stops with the thread that has started it, and this one stays
        self._has_started = False
        self._new_state: list[Any] | None = None  # None: not running, or the settings do not allow a reset
        self._new_sharding: dict[str, dict[bytes, Any]] = {}
        self.local = self._with_new_ports()
        self.password = ""

    def reset(self) -> None:
        """Put the nodes in the state of new ones, and start them if necessary. Raises ConfigurationError if they do not start."""
        if self._new_state is not None and all(member.is_running for member in self.local.members):
            with suppress(OSError):
                if self._clear(_REPLY_SECONDS) == self._new_state:
                    return
        try:
            self._start()
        except BaseException:
            self.stop()
            raise

    def stop(self) -> None:
        """Kill the nodes and delete their data."""
        self._new_state = None
        for member in self.local.members:
            member.wait(deadline=0)
            shutil.rmtree(member.data, ignore_errors=True)

    def restart(self, index: int, plugins: Path | None = None) -> None:
        """Stop a node gracefully, start it on its data, and wait until it is in sync. The next `reset` replaces all processes."""
        member, self._new_state = self.local.members[index], None
        member.terminate()
        member.wait(time.monotonic() + _START_SECONDS)
        self._restarter.submit(member.start, _environment(plugins or self._plugins[index])).result()
        deadline = time.monotonic() + _START_SECONDS
        while not member.is_ready():
            self._pause(deadline)
        with suppress(OSError), closing(self._connect(member.ports["resp"], _START_SECONDS)) as session:
            while not any(each[b"name"] == member.name.encode() and _is_in_sync(each) for each in _members(session)):
                self._pause(deadline)

    def program_settings(self) -> dict[str, Any]:
        """Return the settings with which `hypercache.connect` reaches the nodes."""
        given = read_settings(None, self._overrides, environment=os.environ)
        shared = {name: attrgetter(name)(given.settings) for name in given.origins if name.startswith(_SHARED_WITH_PROGRAMS)}
        of_plugins = {f"plugins.{name}": value for name, value in given.settings.plugins.sections if "." in name}
        return self.local.program_settings() | shared | of_plugins

    def _with_new_ports(self) -> LocalCluster:
        has_own_auth = "security.auth" in read_settings(None, self._overrides, environment=os.environ).origins
        counts = {"node": self._count, "storage": 0}
        return LocalCluster(self._directory, counts, 0, self._overrides, tls=self._tls, has_own_auth=has_own_auth)

    def _start(self) -> None:
        for attempt in range(1, _START_ATTEMPTS_COUNT + 1):
            self.stop()
            try:
                self._start_processes()
                break
            except ConfigurationError as error:
                if self._has_started or "in use" not in str(error) or attempt == _START_ATTEMPTS_COUNT:
                    raise
                self.stop()
                self.local = self._with_new_ports()
        self._has_started = True
        settings = read_settings(None, self._overrides, environment=os.environ).settings
        self.password = settings.resp.password
        # If the default user cannot administer the nodes, each test gets new processes.
        with suppress(OSError):
            if self._count > 1:
                with closing(self._connect(self.local.members[0].ports["resp"], _START_SECONDS)) as session:
                    self._wait_until_formed(session, settings.raft.voters)
                    self._new_sharding = _sharding(session, ["default", *(f"db{i}" for i in range(1, settings.resp.databases))])
            self._new_state = self._clear(_START_SECONDS)

    def _start_processes(self) -> None:
        for member, plugins in zip(self.local.members, self._plugins, strict=True):
            member.start(_environment(plugins))
        deadline = time.monotonic() + _START_SECONDS
        while not self.local.is_ready():
            self._pause(deadline)

    def _wait_until_formed(self, session: _Session, voters_max: int) -> None:
        """Wait until all nodes are in sync, and enough of them vote that a test can kill one."""
        voters = _FAILOVER_VOTERS_COUNT if min(self._count, voters_max) >= _FAILOVER_VOTERS_COUNT else 1
        deadline = time.monotonic() + _START_SECONDS
        while True:
            members = _members(session)
            in_sync = sum(map(_is_in_sync, members))
            if in_sync == self._count and sum(each[b"role"] in (b"leader", b"voter") for each in members) >= voters:
                return
            self._pause(deadline)

    def _pause(self, deadline: float) -> None:
        if time.monotonic() > deadline:
            lines = [line for member in self.local.members for line in member.output().splitlines()[-_SHOWN_LINES_COUNT:]]
            raise ConfigurationError("\n".join([f"the nodes were not ready after {_START_SECONDS:g} s:", *lines]))
        time.sleep(_POLL_SECONDS)

    def _connect(self, port: int, seconds: float) -> _Session:
        return _Session(port, self.local.ca, self.password, seconds)

    def _clear(self, seconds: float) -> list[Any]:
        """Clear what can be cleared, and return a description of the rest."""
        with ExitStack() as stack:
            sessions = [stack.enter_context(closing(self._connect(each.ports["resp"], seconds))) for each in self.local.members]
            for session in sessions:
                _disconnect_active_clients(session)
            sessions[0].ask(*_CLEAR_CLUSTER)
            state = [self._cluster_state(sessions[0])] if self._count > 1 else []
            return state + [session.ask(*_LIST_NODE, *_CLEAR_NODE) for session in sessions]

    def _cluster_state(self, session: _Session) -> list[Any]:
        """Undo changes of the sharding of databases. Return their modes, and the members."""
        for name, now in _sharding(session, list(self._new_sharding)).items():
            if now != (new := self._new_sharding[name]):
                session.ask(f"HYPERCACHE.STORE SET {name} SHARDING {new[b'sharding'].decode()}")
        members = [[each[field] for field in _MEMBER_FIELDS] for each in _members(session)]
        return [_sharding(session, list(self._new_sharding)), members]


def _environment(plugins: Path | None) -> Mapping[str, str]:
    if plugins is None:
        return os.environ
    return {**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, (str(plugins), os.environ.get("PYTHONPATH"))))}


def _disconnect_active_clients(session: _Session) -> None:
    """Close the connections that could take or observe the next test's data.

    Idle connections stay, because not every client reconnects. Blocked commands first time out, because a client that loses
    its connection may repeat the command.
    """
    lines = session.ask("CLIENT LIST")[0].decode(errors="replace").splitlines()
    clients = [dict(field.partition("=")[::2] for field in line.split()) for line in lines]
    active = [client["id"] for client in clients if _ACTIVE_FLAGS & set(client["flags"])]
    session.ask(*(f"CLIENT UNBLOCK {each}" for each in active))
    session.ask(*(f"CLIENT KILL ID {each}" for each in active))


def _is_in_sync(member: Mapping[bytes, Any]) -> bool:
    return bool(member[b"state"] == b"up" and member[b"level"])


def _members(session: _Session) -> list[dict[bytes, Any]]:
    return list(map(_as_dict, session.ask("HYPERCACHE.NODE LIST")[0]))


def _sharding(session: _Session, stores: Sequence[str]) -> dict[str, dict[bytes, Any]]:
    return dict(zip(stores, map(_as_dict, session.ask(*(f"HYPERCACHE.STORE INFO {name}" for name in stores))), strict=True))


def _as_dict(reply: list[Any]) -> dict[bytes, Any]:
    return dict(zip(reply[::2], reply[1::2], strict=True))
