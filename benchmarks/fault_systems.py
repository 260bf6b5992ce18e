"""The systems of `benchmarks.faults`: three machines each, whose processes are reached only through relays."""

import signal
import subprocess
from abc import ABC, abstractmethod
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any, Final, Self

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from benchmarks.fault_clients import MASTER_NAME
from benchmarks.groups import fetched
from benchmarks.processes import TWISTD, free_port, wait_for
from tests.chaos.wires import BLOCKED, NON_MEMBER, owner_of
from tests.harness.relays import Relays

if TYPE_CHECKING:
    from pathlib import Path

MACHINES: Final = range(3)
_TIMEOUT_SECONDS: Final = 30.0


class System(ABC):
    """A context manager that runs the machines. A fault hits all processes of a machine, and clients reach all machines.

    Attributes:
        sentinel_ports: where the clients ask for the primary, by machine.
    """

    def __init__(self, directory: Path) -> None:
        self.sentinel_ports: list[int] = []
        self._directory = directory
        self._commands: dict[int, list[list[str]]] = {machine: [] for machine in MACHINES}
        self._processes: dict[int, list[subprocess.Popen[bytes]]] = {machine: [] for machine in MACHINES}
        self._client_ports: list[int] = []  # by machine, the one that the Sentinels name
        self._relays = Relays(self._dialler)
        self._cleanup = ExitStack()

    def __enter__(self) -> Self:
        with self._cleanup:
            self._cleanup.enter_context(self._relays)
            for machine in MACHINES:
                self._cleanup.callback(self.kill, machine)
            self._set_up()
            self.wait_until_healthy()
            self._cleanup = self._cleanup.pop_all()
        return self

    def __exit__(self, *exception: object) -> None:
        self._cleanup.close()

    @abstractmethod
    def _set_up(self) -> None:
        """Add the ports and the commands of each machine, and start it."""

    @abstractmethod
    def _is_healthy(self) -> bool:
        """Return whether all machines have caught up. May raise `redis.RedisError`."""

    def wait_until_healthy(self) -> None:
        """Wait until all machines have caught up, and their Sentinels name the same primary."""

        def is_healthy() -> bool:
            try:
                return len({self.primary(machine) for machine in MACHINES}) == 1 and self._is_healthy()
            except redis.RedisError:
                return False

        wait_for(is_healthy, "the replication", every=0.25)

    def primary(self, asked: int = 0) -> int:
        """Return the machine that a machine's Sentinel names as the primary."""
        address = _ask(self.sentinel_ports[asked], "SENTINEL", "GET-MASTER-ADDR-BY-NAME", MASTER_NAME)
        if not address:
            raise redis.ResponseError("the Sentinel knows no primary")
        return self._client_ports.index(int(address[1]))

    def reader(self) -> Any:
        """Return a client of the primary with a long timeout, for the reads after the last fault."""
        return _client(self._client_ports[self.primary()])

    def start(self, machine: int) -> None:
        """Start the processes of a machine, with the files that they have left."""
        with (self._directory / f"{machine}.log").open("a") as log:
            self._processes[machine] = [subprocess.Popen(each, stdout=log, stderr=log) for each in self._commands[machine]]

    def kill(self, machine: int) -> None:
        """Kill the processes of a machine."""
        self._signal(machine, signal.SIGKILL)
        for process in self._processes[machine]:
            process.wait()

    def freeze(self, machine: int) -> None:
        """Stop the processes of a machine."""
        self._signal(machine, signal.SIGSTOP)

    def thaw(self, machine: int) -> None:
        """End `freeze`."""
        self._signal(machine, signal.SIGCONT)

    def cut_off(self, machine: int) -> None:
        """Hold all traffic between a machine and the others."""
        self._relays.set([way for other in MACHINES if other != machine for way in ((machine, other), (other, machine))], BLOCKED)

    def reconnect(self, machine: int) -> None:
        """End `cut_off`."""
        self._relays.heal()

    def _signal(self, machine: int, number: int) -> None:
        for process in self._processes[machine]:
            process.send_signal(number)

    def _relayed_port(self, machine: int) -> tuple[int, int]:
        """Return a port for a process of a machine to listen on, and the port of the relay in front of it."""
        port = free_port()
        return port, self._relays.add(machine, lambda: port)

    def _dialler(self, connection: tuple[int, int]) -> int:
        machines = {process.pid: machine for machine, some in self._processes.items() for process in some}
        return machines.get(owner_of(connection, {pid: pid for pid in machines}), NON_MEMBER)


class HyperCache(System):
    """Three nodes with default settings. With ``is_async``, the default store gets the level ``async``."""

    def __init__(self, directory: Path, *, is_async: bool) -> None:
        super().__init__(directory)
        self._is_async = is_async
        self._admin_ports: list[int] = []

    def _set_up(self) -> None:
        seeds: list[int] = []
        for machine in MACHINES:
            (resp, client_port), (listen, seed), admin = self._relayed_port(machine), self._relayed_port(machine), free_port()
            command = [TWISTD, "-n", "--pidfile=", "hypercache", "node", f"--data-dir={self._directory / str(machine)}"]
            command += [f"--resp={resp}", f"--listen={listen}", f"--admin={admin}", f"--advertise=127.0.0.1:{seed}"]
            command += [f"--set=resp.advertise=127.0.0.1:{client_port}", *(f"--join=127.0.0.1:{each}" for each in seeds[:1])]
            seeds.append(seed)
            self._commands[machine].append(command)
            self._client_ports.append(client_port)
            self.sentinel_ports.append(client_port)
            self._admin_ports.append(admin)
            self.start(machine)
            wait_for(self._is_healthy, f"node {machine}", every=0.25)
        if self._is_async:
            _ask(self._client_ports[0], "HYPERCACHE.STORE", "SET", "default", "LEVEL", "async")

    def _is_healthy(self) -> bool:
        return all(fetched(f"http://127.0.0.1:{port}/health/ready") for port in self._admin_ports)


class Sentinels(System):
    """A primary and two replicas with an append-only file, and a Sentinel beside each. They have the fastest safe settings."""

    def __init__(self, directory: Path, program: str) -> None:
        super().__init__(directory)
        self._program = program

    def _set_up(self) -> None:
        for machine in MACHINES:
            (port, client_port), (own_port, sentinel_port) = self._relayed_port(machine), self._relayed_port(machine)
            self._client_ports.append(client_port)
            self.sentinel_ports.append(sentinel_port)
            primary = f"127.0.0.1 {self._client_ports[0]}"
            server = [f"port {port}", f"replica-announce-port {client_port}", "appendonly yes", "repl-diskless-sync-delay 0"]
            server += ["min-replicas-to-write 1", "min-replicas-max-lag 1", *([f"replicaof {primary}"] if machine else [])]
            sentinel = [
                f"port {own_port}",
                f"sentinel announce-port {sentinel_port}",
                f"sentinel monitor {MASTER_NAME} {primary} 2",
            ]
            # With the default failover-timeout, Sentinel would wait 6 minutes before it repeats a failover that has failed.
            sentinel += [f"sentinel down-after-milliseconds {MASTER_NAME} 1000", f"sentinel failover-timeout {MASTER_NAME} 5000"]
            self._add_process(machine, "server", server)
            self._add_process(machine, "sentinel", sentinel, "--sentinel")
            self.start(machine)

    def _add_process(self, machine: int, name: str, settings: list[str], *options: str) -> None:
        """Add a process with a configuration file, in which Sentinel records the roles."""
        directory = self._directory / f"{name}{machine}"
        directory.mkdir()
        file = directory / "settings.conf"
        file.write_text("\n".join(["bind 127.0.0.1", f"dir {directory}", *settings, ""]))
        self._commands[machine].append([self._program, str(file), *options])

    def _is_healthy(self) -> bool:
        others = len(MACHINES) - 1
        known = [_ask(port, "SENTINEL MASTER", MASTER_NAME) for port in self.sentinel_ports]
        is_monitored = all(each["num-slaves"] == each["num-other-sentinels"] == others for each in known)
        return (
            is_monitored and _ask(self._client_ports[self.primary()], "INFO", "replication").get("min_slaves_good_slaves") == others
        )


def _client(port: int) -> Any:
    return redis.Redis("127.0.0.1", port, socket_timeout=_TIMEOUT_SECONDS, retry=Retry(NoBackoff(), 0))


def _ask(port: int, *command: str) -> Any:
    with _client(port) as client:
        return client.execute_command(*command)
