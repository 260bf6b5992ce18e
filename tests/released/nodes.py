"""Real nodes of every role on data and with settings of a release, and a client that returns errors as they come."""

import json
import os
import socket
import subprocess
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any, Self

from tests.conftest import free_port
from tests.http_pages import read_page

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

HERE = Path(__file__).parent
BIN = Path(sys.executable).parent
PATIENCE_SECONDS = 180.0


class ReplyError(Exception):
    """An error of the server."""


class Client:
    """A blocking client."""

    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), PATIENCE_SECONDS)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._file = self.socket.makefile("rb")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._file.close()
        self.socket.close()

    def over(self, context: Any) -> Client:
        """Go on over TLS."""
        self._file.close()
        self.socket = context.wrap_socket(self.socket, server_hostname="localhost")
        self._file = self.socket.makefile("rb")
        return self

    def send(self, *arguments: Any) -> None:
        parts = [each if isinstance(each, bytes) else str(each).encode() for each in arguments]
        self.socket.sendall(b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%b\r\n" % (len(part), part) for part in parts))

    def read(self) -> Any:
        line = self._file.readline()
        if not line:
            raise ConnectionError("closed by the server")
        kind, rest = line[:1], line[1:-2]
        if kind == b"+":
            return rest
        if kind == b"-":
            return ReplyError(rest.decode(errors="replace"))
        count = int(rest)
        if kind == b":":
            return count
        if count < 0:
            return None
        return self._file.read(count + 2)[:-2] if kind == b"$" else [self.read() for _ in range(count)]

    def ask(self, *arguments: Any) -> Any:
        """Return the reply; an error as an `ReplyError`."""
        self.send(*arguments)
        return self.read()

    def __call__(self, *arguments: Any) -> Any:
        """Return the reply; raise what is an error."""
        reply = self.ask(*arguments)
        if isinstance(reply, ReplyError):
            raise reply
        return reply

    def pipeline(self, commands: Sequence[Sequence[Any]]) -> list[Any]:
        for each in commands:
            self.send(*each)
        return [self.read() for _ in commands]


class Node:
    """One process.

    Args:
        directory: its data directory; the log stands beside it.
        role: `node`, `proxy` or `storage`.
        join: the nodes that it joins.
        settings: for `--set`.
        arguments: further ones.
        environment: variables that it has besides.
    """

    def __init__(
        self,
        directory: Path,
        *,
        role: str = "node",
        join: Iterable[Node] = (),
        settings: Iterable[str] = (),
        arguments: Iterable[str] = (),
        environment: dict[str, str] | None = None,
    ) -> None:
        self.directory = directory
        self.role = role
        self.resp, self.listen, self.admin = free_port(), free_port(), free_port()
        self.join = list(join)
        self.settings = list(settings)
        self.arguments = list(arguments)
        self.environment = environment or {}
        self.log = directory.with_name(f"{directory.name}.log")

    def start(self) -> None:
        command = [str(BIN / "twistd"), "-n", "--pidfile=", "hypercache", self.role, "--data-dir", str(self.directory)]
        command += ["--listen", str(self.listen), "--admin", str(self.admin)]
        command += ["--resp", str(self.resp)] if self.role != "storage" else []
        command += [word for each in self.join for word in ("--join", f"127.0.0.1:{each.listen}")]
        command += [word for each in self.settings for word in ("--set", each)]
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(
                [*command, *self.arguments], stdout=log, stderr=subprocess.STDOUT, env={**os.environ, **self.environment}
            )

    def wait_ready(self) -> None:
        until(lambda: self.process.poll() is not None or self.http("/health"))
        assert self.process.poll() is None, self.log.read_text(errors="replace")[-2000:]

    def client(self) -> Client:
        return Client(self.resp)

    def http(self, path: str) -> bytes:
        return read_page(f"http://127.0.0.1:{self.admin}{path}", 10)

    def json(self, path: str) -> Any:
        return json.loads(self.http(path))

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


def stop(*nodes: Node) -> None:
    """End nodes in good order, all at once."""
    for node in nodes:
        node.process.terminate()
    assert {node.process.wait(PATIENCE_SECONDS) for node in nodes} <= {0, -15}


def until(condition: Callable[[], Any]) -> Any:
    """Return the first result that is true; what the network or a server refuses meanwhile is asked again."""
    end = time.monotonic() + PATIENCE_SECONDS
    while True:
        last: Any
        try:
            if last := condition():
                return last
        except (OSError, ReplyError) as error:
            last = error
        assert time.monotonic() < end, f"not so in time: {last!r}"
        time.sleep(0.02)
