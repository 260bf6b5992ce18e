"""Echo server and client for gRPC, with raw bytes as messages.

Run ``python -m benchmarks.grpc_peer threads|aio CERTIFICATES`` for the server, and add its port for the client. The first argument
selects the gRPC API, and the second is as for `benchmarks.amp_peer`.
"""

import asyncio
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import repeat
from pathlib import Path
from threading import Semaphore
from typing import Any

import grpc
import grpc.aio
import msgspec

from benchmarks.asking import Task, Took, say

CONTENT = bytes(100)
_METHOD = "/benchmarks.Echo/Echo"
_THREADS = 8


def _echo(request: bytes, context: Any) -> bytes:
    return request


async def _echo_later(request: bytes, context: Any) -> bytes:
    return request


def _handlers(echo: Any) -> tuple[Any, ...]:
    return (grpc.method_handlers_generic_handler("benchmarks.Echo", {"Echo": grpc.unary_unary_rpc_method_handler(echo)}),)


def _files(directory: str, node: int) -> list[bytes]:
    return [Path(directory, name).read_bytes() for name in ("ca.pem", f"node-{node}.key", f"node-{node}.pem")]


def _listen(server: Any, certificates: str) -> Any:
    if certificates == "-":
        return server.add_insecure_port("127.0.0.1:0")
    ca, key, certificate = _files(certificates, 1)
    return server.add_secure_port("127.0.0.1:0", grpc.ssl_server_credentials([(key, certificate)], ca, require_client_auth=True))


def _channel(api: Any, certificates: str, port: str) -> Any:
    if certificates == "-":
        return api.insecure_channel(f"127.0.0.1:{port}")
    return api.secure_channel(f"127.0.0.1:{port}", grpc.ssl_channel_credentials(*_files(certificates, 2)))


def answer_by_threads(certificates: str, handle: Any = _echo) -> None:
    """Serve with the API of threads."""
    server = grpc.server(ThreadPoolExecutor(_THREADS), handlers=_handlers(handle))
    port = _listen(server, certificates)
    server.start()
    say(f"ready {port}")
    server.wait_for_termination()


async def answer_by_aio(certificates: str, handle: Any = _echo_later) -> None:
    """Serve with the asyncio API."""
    server = grpc.aio.server(handlers=_handlers(handle))
    port = _listen(server, certificates)
    await server.start()
    say(f"ready {port}")
    await server.wait_for_termination()


def _ask_by_futures(call: Any, task: Task, contents: Iterator[bytes]) -> None:
    if task.in_flight == 1:
        for _ in range(task.count):
            call(next(contents))
        return
    room = Semaphore(task.in_flight)
    for _ in range(task.count):
        room.acquire()
        call.future(next(contents)).add_done_callback(lambda _: room.release())
    for _ in range(task.in_flight):
        room.acquire()


async def ask_by_aio(certificates: str, port: str, contents: Iterator[bytes]) -> None:
    """Run tasks with the asyncio API."""
    async with _channel(grpc.aio, certificates, port) as channel:
        call = channel.unary_unary(_METHOD)

        async def ask(count: int) -> None:
            for _ in range(count):
                await call(next(contents))

        say("ready")
        while line := await asyncio.to_thread(sys.stdin.readline):
            task = msgspec.json.decode(line, type=Task)
            started, started_cpu = time.perf_counter(), time.process_time()
            await asyncio.gather(*(ask(task.count // task.in_flight) for _ in range(task.in_flight)))
            _report(started, started_cpu)


def take_orders(certificates: str, port: str, contents: Iterator[bytes]) -> None:
    """Run tasks with the API of threads."""
    with _channel(grpc, certificates, port) as channel:
        call = channel.unary_unary(_METHOD)
        say("ready")
        for line in sys.stdin:
            task = msgspec.json.decode(line, type=Task)
            started, started_cpu = time.perf_counter(), time.process_time()
            _ask_by_futures(call, task, contents)
            _report(started, started_cpu)


def _report(started: float, started_cpu: float) -> None:
    say(msgspec.json.encode(Took(time.perf_counter() - started, time.process_time() - started_cpu)).decode())


def main() -> None:
    """Run until killed."""
    match sys.argv[1:]:
        case ["threads", certificates]:
            answer_by_threads(certificates)
        case ["aio", certificates]:
            asyncio.run(answer_by_aio(certificates))
        case ["threads", certificates, port]:
            take_orders(certificates, port, repeat(CONTENT))
        case ["aio", certificates, port]:
            asyncio.run(ask_by_aio(certificates, port, repeat(CONTENT)))
        case _:
            raise SystemExit(__doc__)


if __name__ == "__main__":
    main()
