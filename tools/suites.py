#!/usr/bin/env python3
"""Runs the Redis and redis-py test suites against a node, and reports unexpected failures (docs/internals/testing.md).

tools/suites.py                              all
tools/suites.py redis unit/type/list ...     some units of Redis' tests
tools/suites.py redis-three unit/multi ...   the same on three nodes, at one that is not the primary
tools/suites.py redis-py tests/test_lock.py  some files of redis-py's
"""

from __future__ import annotations

import os
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import time
import tomllib
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterator, Sequence
    from contextlib import AbstractContextManager

    Start = Callable[[str], AbstractContextManager[int]]

ROOT: Final = Path(__file__).parents[1]
WORK: Final = ROOT / "build" / "suites"
BIN: Final = ROOT / ".venv" / "bin"
KNOWN: Final = Path(__file__).with_name("differences.toml")

REDIS_PY: Final = "redis==8.2.1"
REDIS_PY_NEEDS: Final = ("pytest", "pytest-asyncio", "pytest-timeout", "numpy", "PyJWT", "xxhash", "opentelemetry-sdk")
REDIS_PY_FILES: Final = (
    *("cache", "client", "command_parser", "commands", "connect", "connection", "connection_pool", "encoding", "function", "lock"),
    *("monitor", "multiprocessing", "pipeline", "pubsub", "scripting"),
)
NOT_OURS: Final = ("onlycluster", "redismod", "ssl", "replica", "cp_integration", "experimental", "multidb_integration")
ONE_SERVER: Final = """
import errno
import os
import socket
import sys

OWN = {int(os.environ["ONE_SERVER"])}
HERE = {"127.0.0.1", "::1", "localhost", None}


def listen(self, *backlog, before=socket.socket.listen):
    before(self, *backlog)
    if self.family != socket.AF_UNIX:
        OWN.add(self.getsockname()[1])


def look(event, given):
    if event == "socket.connect" and isinstance(given[1], tuple) and (given[1][0] not in HERE or given[1][1] not in OWN):
        raise ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
    if event == "socket.getaddrinfo" and given[0] not in HERE:
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")


socket.socket.listen = listen
sys.addaudithook(look)


def pytest_configure(config):
    from tests import conftest
    ask = conftest._get_info
    conftest._get_info = lambda url: {**ask(url), "cluster_enabled": 0}
"""
"""A plug-in for redis-py's tests.

Some would connect to ports and hosts that they take for granted: they reach the one server, and what they listen at themselves.
A node says that it is one of a cluster, and is to be tried as any other client sees it.
"""

TAGS: Final = "-slow -needs:repl"
UNIT_SECONDS: Final = 1200
JOIN_SECONDS: Final = 120
OPENED: Final = ("acl", "acl-v2", "auth", "info", "limits", "pubsubshard")
"""Units whose first tests ask no more of a server than others do, and say all the same that they want one of their own start."""

ALWAYS_SYNCED: Final = ("unit/type/stream-cgroups",)
"""Units that set ``appendfsync always``, which a node takes where it is so already."""

ON_THREE_NODES: Final = ("Circular BRPOPLPUSH",)
"""Tests that fail only at a node that is not the primary. There, each hop of a chain of blocked moves takes a round trip."""

COLOURS: Final = re.compile(r"\x1b\[[0-9;]*m")


def say(text: str) -> None:
    """Print at once: a run takes a while."""
    sys.stdout.write(f"{text}\n")
    sys.stdout.flush()


def free_port() -> int:
    """Return a port that nobody listens on."""
    with socket.create_server(("127.0.0.1", 0)) as taken:
        return int(taken.getsockname()[1])


@contextmanager
def server(command: Sequence[str], port: int, name: str, fsync: str = "everysec") -> Iterator[None]:
    """Have a server run in a directory of its own; its log stays."""
    directory, written = tempfile.mkdtemp(dir=WORK), WORK / f"{name}.log"
    given = {"RESP_DEBUG_COMMAND": "local", "PERSISTENCE_MODE": "log", "PERSISTENCE_FSYNC": fsync}
    settings = {f"HYPERCACHE_{name}": value for name, value in given.items()}
    with written.open("w") as log:
        process = subprocess.Popen(command, cwd=directory, stdout=log, stderr=log, env=os.environ | settings)
    try:
        for _ in range(1200):
            if process.poll() is not None:
                sys.exit(f"{name} has ended: see {written}")
            try:
                with socket.create_connection(("127.0.0.1", port), 1) as connection:
                    connection.sendall(b"PING\r\n")
                    if connection.recv(5) == b"+PONG":
                        break
            except OSError:
                pass
            time.sleep(0.1)
        else:
            sys.exit(f"{name} does not answer: see {written}")
        yield
    finally:
        process.kill()
        process.wait()
        shutil.rmtree(directory, ignore_errors=True)


def node(port: int, cluster_port: int = 0) -> list[str]:
    """Return the command that starts a node as the suites need it."""
    ports = ("--resp", str(port), "--listen", str(cluster_port), "--admin", "off", "--set", "resp_cluster.listen=off")
    return [str(BIN / "twistd"), "-n", "--pidfile=", "hypercache", "node", *ports]


@contextmanager
def one_node(fsync: str) -> Iterator[int]:
    """Run a node, and yield its client port."""
    port = free_port()
    with server(node(port), port, "node", fsync):
        yield port


@contextmanager
def three_nodes(fsync: str) -> Iterator[int]:
    """Run three nodes with unsharded stores, and yield the client port of one that is not their primary."""
    ports, first = [free_port() for _ in range(3)], free_port()
    with ExitStack() as stack:
        for number, port in enumerate(ports):
            command = [*node(port), "--join", f"127.0.0.1:{first}"] if number else node(port, first)
            stack.enter_context(server([*command, "--set", "cluster.sharding=off"], port, f"node-{number + 1}", fsync))
        deadline = time.monotonic() + JOIN_SECONDS
        while not all(" ready" in (WORK / f"node-{number}.log").read_text() for number in (1, 2, 3)):
            if time.monotonic() > deadline:
                sys.exit(f"the nodes have not formed a cluster: see {WORK}")
            time.sleep(0.1)
        query = ["redis-cli", "-p", str(ports[-1]), "SENTINEL", "get-master-addr-by-name", "default"]
        primary = int(subprocess.run(query, capture_output=True, check=True).stdout.split()[1])
        yield next(port for port in ports if port != primary)


def redis_server(port: int) -> list[str]:
    """Return what starts a redis-server alike."""
    return [
        "redis-server",
        "--port",
        str(port),
        "--save",
        "",
        "--enable-debug-command",
        "local",
        "--enable-protected-configs",
        "yes",
    ]


# Redis' tests


def redis_source() -> Path:
    """Return the sources of the Redis that Debian has, from its archive."""
    found = sorted(WORK.glob("redis-7.*/runtest"))
    if not found:
        program = shutil.which("apt-get") or sys.exit("the sources of Redis come from Debian's archive: there is no apt-get here")
        apt = WORK / "apt"
        for each in ("lists/partial", "cache/archives/partial", "sources"):
            (apt / each).mkdir(parents=True, exist_ok=True)
        for path in (Path("/etc/apt/sources.list"), *Path("/etc/apt/sources.list.d").glob("*")):
            if path.exists():
                text = re.sub(r"(?m)^(Types:\s*|)deb(?=\s)", r"\1deb-src", path.read_text())
                (apt / "sources" / path.name).write_text(text)
        options = {"State::Lists": "lists", "Cache": "cache", "Etc::SourceParts": "sources"}
        given = [
            "-o",
            "Dir::Etc::SourceList=/dev/null",
            "-oAPT::Sandbox::User=root",
            *(f"-oDir::{name}={apt / each}" for name, each in options.items()),
        ]
        subprocess.run([program, "-qq", *given, "update"], check=False)
        subprocess.run([program, "-qq", *given, "source", "--download-only", "redis"], cwd=WORK, check=True)
        (archive,) = WORK.glob("redis_*.orig.tar.gz")
        shutil.unpack_archive(archive, WORK, filter="data")
        found = sorted(WORK.glob("redis-7.*/runtest"))
    for name in ("redis-cli", "redis-benchmark"):
        link, tool = found[0].parent / "src" / name, shutil.which(name)
        if tool and not link.exists():
            link.symlink_to(tool)
    for name in OPENED:
        unit = found[0].parent / "tests" / "unit" / f"{name}.tcl"
        text = unit.read_text()
        if "external:run" not in text:
            unit.write_text(text.replace("external:skip", "external:run", 1))
    return found[0].parent


def run_redis(wanted: Sequence[str], known: Collection[str], start: Start = one_node) -> dict[str, str]:
    """Run Redis' units, each on fresh nodes, and return the failures. Known failures are skipped: they would spoil later tests."""
    left_out = [*known, *(ON_THREE_NODES if start is three_nodes else ())]
    skipped = [part for name in left_out for part in ("--skiptest", name)]
    source = redis_source()
    listed = re.search(r"set ::all_tests \{(.*?)\}", (source / "tests" / "test_helper.tcl").read_text(), re.DOTALL)
    assert listed is not None, "the suite lists its units"
    failures: dict[str, str] = {}
    for unit in wanted or listed[1].split():
        with start("always" if unit in ALWAYS_SYNCED else "everysec") as port:
            command = ["./runtest", "--host", "127.0.0.1", "--port", str(port), "--baseport", str(free_port()), "--durable"]
            written = WORK / f"{unit.replace('/', '-')}.txt"
            with written.open("w") as output:
                limited = ["timeout", "--foreground", str(UNIT_SECONDS), *command, "--tags", TAGS, *skipped, "--single", unit]
                ended = subprocess.run(limited, cwd=source, stdout=output, stderr=output, check=False)
        lines = COLOURS.sub("", written.read_text(errors="replace")).splitlines()
        passed = sum(line.startswith("[ok]") for line in lines)
        failed = _failures_in(unit, lines)
        if ended.returncode and not failed:
            failed = {f"{unit} as a whole": f"ended with {ended.returncode}: see {written}"}
        failures |= failed
        why = set() if passed else {line.rpartition(": ")[2] for line in lines if line.startswith("[ignore]")}
        say(f"{unit}: {passed} passed{''.join(f'; {name}' for name in (*failed, *sorted(why)))}")
    return failures


def _failures_in(unit: str, lines: Sequence[str]) -> dict[str, str]:
    failed: dict[str, str] = {}
    for place, line in enumerate(lines):
        if line.startswith(("[err]: ", "[exception]: ", "[TIMEOUT]: ")):
            name = line.partition(": ")[2].rpartition(" in tests/")[0] or f"{unit} as a whole"
            failed[name] = " ".join([line, *lines[place + 1 : place + 4]])[:1000]
    return failed


# redis-py's tests


def run_redis_py(wanted: Sequence[str], known: Collection[str]) -> dict[str, str]:
    """Run redis-py's tests against a node, and against redis-server beside it; return what fails at the node alone."""
    python = WORK / "redis-py" / "bin" / "python"
    if not python.exists():
        subprocess.run([sys.executable, "-m", "venv", python.parents[1]], check=True)
        fetch = ("download", "-q", "--no-deps", "--no-binary", "redis", "-d", str(WORK), REDIS_PY)
        for command in (fetch, ("install", "-q", REDIS_PY, *REDIS_PY_NEEDS)):
            subprocess.run([python, "-m", "pip", "--disable-pip-version-check", *command], check=True)
    source = WORK / REDIS_PY.replace("==", "-")
    if not source.exists():
        shutil.unpack_archive(f"{source}.tar.gz", WORK, filter="data")
    (WORK / "one_server.py").write_text(ONE_SERVER)
    files = list(wanted)
    for name in () if wanted else REDIS_PY_FILES:
        files += [path for path in (f"tests/test_{name}.py", f"tests/test_asyncio/test_{name}.py") if (source / path).exists()]
    failures: dict[str, str] = {}
    # These would ask a cluster at a port of their own choice.
    left_out = ("-k", "not after_ssubscribe")
    for protocol in ("2", "3"):
        both = []
        for start, name in ((redis_server, "redis-server"), (node, "node")):
            port = free_port()
            with server(start(port), port, name):
                urls = ("--redis-url", f"redis://127.0.0.1:{port}/0", "--redis-mod-url", "redis://127.0.0.1:1")
                marks = " and ".join(f"not {mark}" for mark in NOT_OURS)
                options = ("-q", "--tb=line", "-rfE", "-p", "one_server", "--timeout=60", "--protocol", protocol, "-m", marks)
                run = subprocess.run(
                    [python, "-m", "pytest", *options, *left_out, *urls, *files],
                    cwd=source,
                    env=os.environ | {"PYTHONPATH": str(WORK), "ONE_SERVER": str(port)},
                    capture_output=True,
                    text=True,
                    check=False,
                )
            both.append(dict(re.findall(r"(?m)^(?:FAILED|ERROR) (\S+)(.*)$", run.stdout)))
            say(f"redis-py, RESP{protocol}, {name}: {run.stdout.strip().rpartition(chr(10))[2].strip('= ')}")
        theirs, ours = both
        failures |= {f"{name} (RESP{protocol})": text for name, text in ours.items() if name not in {*theirs, *known}}
    return failures


def main() -> None:
    """Run what the command line names."""
    suites: dict[str, Callable[[Sequence[str], Collection[str]], dict[str, str]]]
    suites = {"redis": run_redis, "redis-three": partial(run_redis, start=three_nodes), "redis-py": run_redis_py}
    named, wanted = (sys.argv[1:2], sys.argv[2:]) if sys.argv[1:] else (list(suites), [])
    if not set(named) <= suites.keys():
        sys.exit(__doc__)
    WORK.mkdir(parents=True, exist_ok=True)
    known = {name for each in tomllib.loads(KNOWN.read_text())["difference"] for name in each["tests"]}
    failures: dict[str, str] = {}
    for suite in named:
        failures |= suites[suite](wanted, known)
    for name, text in failures.items():
        say(f"\n{name}\n    {text}")
    say(f"\n{len(failures)} differences that are not known")
    sys.exit(bool(failures))


if __name__ == "__main__":
    main()
