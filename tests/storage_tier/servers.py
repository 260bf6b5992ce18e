"""Real servers for storage tier tests: Redis or Valkey (standalone and cluster) and PostgreSQL."""

import contextlib
import os
import pwd
import shutil
import signal
import socket
import subprocess
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING

import psutil
import pytest

from tests.conftest import PATIENCE_SECONDS, free_port, program, wait_until

if TYPE_CHECKING:
    from collections.abc import Iterator


class Server:
    """Server process that listens on a local port.

    Args:
        command: command line.
        port: port that it listens on.
        directory: working and log directory.
        user: user to run as; None for the current user.
    """

    def __init__(self, command: list[str], port: int, directory: Path, user: str | None = None) -> None:
        self.port = port
        self._command = command
        self._directory = directory
        self._user = user
        self._log = directory / f"{port}.log"
        self.start()

    def start(self) -> None:
        with self._log.open("a") as log:
            self.process = subprocess.Popen(
                self._command, stdout=log, stderr=subprocess.STDOUT, cwd=self._directory, user=self._user, group=self._user
            )
        wait_until(self._serves, what=f"a server at port {self.port}; its log: {self._log}")

    def _serves(self) -> bool:
        if self.process.poll() is not None:
            pytest.fail(f"{self._command[0]} ended:\n{self._log.read_text()}")
        return self._answers()

    def _answers(self) -> bool:
        try:
            socket.create_connection(("127.0.0.1", self.port), 1).close()
        except OSError:
            return False
        return True

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def stop(self) -> None:
        # Use SIGINT: on SIGTERM, PostgreSQL waits for its clients to disconnect.
        self.process.send_signal(signal.SIGINT)
        try:
            self.process.wait(PATIENCE_SECONDS)
        except subprocess.TimeoutExpired:
            self.kill()


def redis_server(name: str, port: int, directory: Path, *options: str) -> Server:
    command = [program(name, name), "--port", str(port), "--bind", "127.0.0.1", "--save", "", "--dir", str(directory), *options]
    return Server(command, port, directory)


@contextlib.contextmanager
def redis_cluster(directory: Path) -> Iterator[str]:
    """Run a cluster of three servers; yield its URL."""
    cli = program("redis-cli", "redis-tools")
    ports = [free_port() for _ in range(3)]
    servers = []
    try:
        for port in ports:
            options = ("--cluster-enabled", "yes", "--cluster-config-file", f"{port}.conf", "--appendonly", "no")
            servers.append(redis_server("redis-server", port, directory, *options))
        addresses = [f"127.0.0.1:{port}" for port in ports]
        subprocess.run(
            [cli, "--cluster", "create", *addresses, "--cluster-yes"],
            check=True,
            stdout=subprocess.DEVNULL,
            timeout=PATIENCE_SECONDS,
        )

        def is_whole() -> bool:
            asked = [subprocess.run([cli, "-p", str(port), "cluster", "info"], capture_output=True, text=True) for port in ports]
            return all("cluster_state:ok" in answer.stdout for answer in asked)

        wait_until(is_whole, what="a whole cluster")
        yield f"redis+cluster://127.0.0.1:{ports[0]}"
    finally:
        for server in servers:
            server.stop()


class Postgres(Server):
    """PostgreSQL server with its own data directory."""

    def __init__(self) -> None:
        self._binaries = binaries = _postgres_binaries()
        self._own = contextlib.ExitStack()
        directory, user = self._own.enter_context(_directory_of_postgres())
        data = directory / "data"
        made = subprocess.run(
            [binaries / "initdb", "-D", data, "-U", "hypercache", "--auth=trust", "--no-sync", "-E", "UTF8"],
            capture_output=True, text=True, user=user, group=user, cwd=directory,
        )  # fmt: skip
        assert made.returncode == 0, made.stderr
        port = free_port()
        # fsync can be off, because killing a process loses no written data.
        options = [f"unix_socket_directories={directory}", "listen_addresses=127.0.0.1", "max_connections=20", "fsync=off"]
        command = [str(binaries / "postgres"), "-D", str(data), "-p", str(port)]
        super().__init__([*command, *(part for option in options for part in ("-c", option))], port, directory, user)
        self.url = f"postgresql://hypercache@127.0.0.1:{port}/postgres"

    def _answers(self) -> bool:
        # The server accepts connections before it is ready.
        asked = [str(self._binaries / "pg_isready"), "-q", "-h", "127.0.0.1", "-p", str(self.port)]
        return subprocess.run(asked, check=False).returncode == 0

    def children(self) -> list[int]:
        """Return the PIDs of the child processes, which include one per connection."""
        return [child.pid for child in psutil.Process(self.process.pid).children()]

    def kill(self) -> None:
        """Kill the server and its children, which would otherwise keep serving their connections briefly."""
        children = psutil.Process(self.process.pid).children()
        super().kill()
        for child in children:
            with contextlib.suppress(psutil.NoSuchProcess):
                child.kill()
        psutil.wait_procs(children, timeout=10)

    def stop(self) -> None:
        super().stop()
        self._own.close()


@contextlib.contextmanager
def pgbouncer(url: str) -> Iterator[str]:
    """Run PgBouncer in transaction mode in front of a database. Yield the pooled URL."""
    user, _, place = url.removeprefix("postgresql://").partition("@")
    address, _, name = place.partition("/")
    port = free_port()
    with _directory_of_postgres() as (directory, owner):
        (directory / "users").write_text(f'"{user}" ""\n')
        (directory / "ini").write_text(
            f"[databases]\n{name} = host=127.0.0.1 port={address.partition(':')[2]}\n"
            f"[pgbouncer]\nlisten_addr=127.0.0.1\nlisten_port={port}\nunix_socket_dir=\n"
            f"auth_type=trust\nauth_file={directory / 'users'}\npool_mode=transaction\ndefault_pool_size=2\n"
        )
        server = Server([program("pgbouncer", "pgbouncer"), str(directory / "ini")], port, directory, owner)
        try:
            yield f"postgresql://{user}@127.0.0.1:{port}/{name}"
        finally:
            server.stop()


@contextlib.contextmanager
def _directory_of_postgres() -> Iterator[tuple[Path, str | None]]:
    """Create a directory for a server that refuses to run as root. Yield it and its owner (None for the current user).

    The directory is outside pytest's temporary directory, which only root can access.
    """
    directory = Path(tempfile.mkdtemp(prefix="hypercache-postgres-"))
    user = "postgres" if os.getuid() == 0 else None
    if user is not None:
        shutil.chown(directory, user, pwd.getpwnam(user).pw_gid)
    try:
        yield directory, user
    finally:
        shutil.rmtree(directory)


def _postgres_binaries() -> Path:
    found = sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"), key=lambda path: int(path.parts[-3]))
    return found[-1].parent if found else Path(program("initdb", "postgresql")).resolve().parent
