#!/usr/bin/env python3
"""Runs the Redis, Valkey and redis-py test suites against a node, and reports unexpected failures (docs/internals/testing.md).

tools/suites.py                              all
tools/suites.py redis unit/type/list ...     some units of Redis' tests
tools/suites.py valkey unit/type/list ...    some units of Valkey's tests
tools/suites.py redis --known ...            also the tests that are expected to fail
tools/suites.py redis-three unit/multi ...   Redis' tests on three nodes, at one that is not the primary
tools/suites.py valkey-three unit/multi ...  the same with Valkey's tests
tools/suites.py redis-py tests/test_lock.py  some files of redis-py's
tools/suites.py --download                   only fetch the suites

Several runs can share a checkout once the suites are downloaded. Each has a folder in build/suites/runs, which stays if it fails.

A redis-py test counts only if it passes against redis-server, or tests JSON or search. The search tests are those for Redis 8.0.
One of them may fail only with an error that names the missing feature that it is listed under.
"""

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
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterator, Sequence
    from contextlib import AbstractContextManager

    Start = Callable[[Path, str], AbstractContextManager[int]]

ROOT: Final = Path(__file__).parents[1]
WORK: Final = ROOT / "build" / "suites"
BIN: Final = ROOT / ".venv" / "bin"
LOCK: Final = ROOT / "locks" / "suites.txt"
KNOWN: Final = Path(__file__).with_name("differences.toml")


class Suite(NamedTuple):
    """The Tcl tests in a source package of Debian."""

    package: str
    version: str
    release: str  # the Debian release that has this version
    server_variable: str  # the environment variable that may name a server; the client programs next to it are preferred

    @property
    def source(self) -> Path:
        """The folder of the unpacked package."""
        return WORK / f"{self.package}-{self.version}"

    def program(self, name: str) -> str | None:
        """Return the path of a program such as ``cli``, from the newest release that is installed."""
        newer = os.environ.get(self.server_variable)
        installed = Path(newer).parent if newer else BIN.with_name("servers") / f"{self.package}-server" / "bin"
        path = os.pathsep.join([str(installed), os.environ["PATH"]])
        return shutil.which(f"{self.package}-{name}", path=path) or shutil.which(f"redis-{name}", path=path)


REDIS: Final = Suite("redis", "8.0", "trixie", "REDIS8_SERVER")
VALKEY: Final = Suite("valkey", "9", "forky", "VALKEY9_SERVER")
DEBIAN: Final = "http://deb.debian.org/debian"
DEBIAN_KEYS: Final = "/usr/share/keyrings/debian-archive-keyring.gpg"

REDIS_PY: Final = next(line for line in LOCK.read_text().splitlines() if line.startswith("redis=="))
REDIS_PY_SOURCE: Final = WORK / REDIS_PY.replace("==", "-")
REDIS_PY_PYTHON: Final = WORK / "redis-py" / "bin" / "python"
REDIS_PY_FILES: Final = (
    *("cache", "client", "command_parser", "commands", "connect", "connection", "connection_pool", "encoding", "function", "lock"),
    *("json", "monitor", "multiprocessing", "pipeline", "pubsub", "scripting", "search"),
)
NOT_OURS: Final = ("onlycluster", "ssl", "replica", "cp_integration", "experimental", "multidb_integration")
ONE_SERVER: Final = """
import errno
import os
import socket
import sys

import pytest
import redis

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
    version = {"redis_version": "8.0.0"} if all("/test_search.py" in each for each in config.args) else {}
    conftest._get_info = lambda url: {**ask(url), **version}


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call():
    try:
        return (yield)
    except redis.ResponseError as error:
        if error.__context__:
            error.args = (f"{error} (after: {error.__context__})",)
        raise


def pytest_collection_modifyitems(config, items):
    if config.getoption("--protocol") == "3":
        items[:] = [each for each in items if each.path.name != "test_search.py" or not each.get_closest_marker("fixed_client")]
    modules = ("test_json.py", "test_search.py")
    items[:] = [each for each in items if each.path.name in modules or not each.get_closest_marker("redismod")]
"""
"""A plug-in for redis-py's tests.

Some would connect to ports and hosts that they take for granted: they reach the one server, and what they listen at themselves.
Of the modules, JSON and search are tested.
Search follows Redis 8.0, which has another default scorer than the version in INFO. Its tests with the mark ``fixed_client``
choose their own protocol, and some fail if ``--protocol 3`` overrides it. An error is reported with the one that led to it.
"""

TAGS: Final = "-slow -ipv6 -replybufsize -needs:repl"
"""The blocks tagged ipv6 and replybufsize set parameters that a node refuses, which would end their whole unit."""

TEST_SECONDS: Final = 300
UNIT_SECONDS: Final = 840
JOIN_SECONDS: Final = 120
OPENED: Final = ("acl", "acl-v2", "auth", "info", "limits", "pubsubshard")
"""Units whose first block is tagged ``external:skip``, although it works with an external server."""

ALWAYS_SYNCED: Final = ("unit/type/stream-cgroups",)
"""Units that set ``appendfsync always``, which a node accepts only if it was started with it."""

ON_THREE_NODES: Final = (
    "BLPOP unblock but the key is expired and then block again - reprocessing command",
    "Keyspace notifications: evicted events",
    "Tracking invalidation message is not interleaved with multiple keys response",
    "publish to self inside multi",
    "publish to self inside script",
    "unsubscribe inside multi, and publish to self",
)
"""Tests that fail only at a node that is not the primary. DEBUG SLEEP in a transaction, CONFIG SET maxmemory and DEBUG
SET-ACTIVE-EXPIRE do not apply to the primary. The messages of a forwarded command arrive before its reply."""

EMPTY: Final = frozenset(
    """aofrw client-eviction fuzzer hash-field-expire info-keysizes io-threads lazyfree list-2 maxmemory memefficiency mptcp
    networking obuf-limits oom-score-adj printver replybufsize shutdown tls valkey/querybuf wait""".split()  # noqa: SIM905
)
"""Units in which every test is slow or needs a server of its own. A prefix names the only suite in which that is so."""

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
def server(command: Sequence[str], port: int, written: Path, fsync: str = "everysec") -> Iterator[None]:
    """Run a server in a temporary directory, with its log in ``written``."""
    directory, name = tempfile.mkdtemp(dir=written.parent), written.stem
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
def one_node(folder: Path, fsync: str) -> Iterator[int]:
    """Run a node, and yield its client port."""
    port = free_port()
    with server(node(port), port, folder / "node.log", fsync):
        yield port


@contextmanager
def three_nodes(folder: Path, fsync: str) -> Iterator[int]:
    """Run three nodes with unsharded stores, and yield the client port of one that is not their primary."""
    ports, first = [free_port() for _ in range(3)], free_port()
    with ExitStack() as stack:
        for number, port in enumerate(ports):
            command = [*node(port), "--join", f"127.0.0.1:{first}"] if number else node(port, first)
            stack.enter_context(server([*command, "--set", "cluster.sharding=off"], port, folder / f"node-{number + 1}.log", fsync))
        deadline = time.monotonic() + JOIN_SECONDS
        while not all(" ready: " in (folder / f"node-{number}.log").read_text() for number in (1, 2, 3)):
            if time.monotonic() > deadline:
                sys.exit(f"the nodes have not formed a cluster: see {folder}")
            time.sleep(0.1)
        query = ["redis-cli", "-p", str(ports[-1]), "SENTINEL", "get-master-addr-by-name", "default"]
        primary = int(subprocess.run(query, capture_output=True, check=True).stdout.split()[1])
        yield next(port for port in ports if port != primary)


def redis_server(port: int) -> list[str]:
    """Return the command line of a redis-server to compare with. An old one would skip the tests of newer commands."""
    return [
        REDIS.program("server") or sys.exit("redis-server is not installed"),
        "--port",
        str(port),
        "--save",
        "",
        "--enable-debug-command",
        "local",
        "--enable-protected-configs",
        "yes",
    ]


# The tests of Redis and Valkey


def download(suite: Suite) -> None:
    """Unpack a suite's source package from Debian's archive. The system's package lists are not changed."""
    if suite.source.exists():
        return
    program = shutil.which("apt-get") or sys.exit(f"the tests of {suite.package} come from Debian's archive, which needs apt-get")
    with tempfile.TemporaryDirectory(dir=WORK) as directory:
        apt = Path(directory)
        for each in ("lists/partial", "cache/archives/partial", "sources"):
            (apt / each).mkdir(parents=True)
        (apt / "sources.list").write_text(f"deb-src [signed-by={DEBIAN_KEYS}] {DEBIAN} {suite.release} main\n")
        paths = {"State::Lists": "lists", "Cache": "cache", "Etc::SourceList": "sources.list", "Etc::SourceParts": "sources"}
        command = [program, "-qq", "-oAPT::Sandbox::User=root", *(f"-oDir::{name}={apt / each}" for name, each in paths.items())]
        subprocess.run([*command, "update"], check=True)
        subprocess.run([*command, "source", "--download-only", "--tar-only", suite.package], cwd=apt, check=True)
        archive = next(apt.glob(f"{suite.package}_{suite.version}.*.orig.tar.*"), None)
        if archive is None:
            sys.exit(f"Debian {suite.release} no longer has {suite.package} {suite.version}")
        shutil.unpack_archive(archive, apt / "unpacked", filter="data")
        (source,) = (apt / "unpacked").iterdir()
        source.rename(suite.source)


def prepared_source(suite: Suite, folder: Path) -> Path:
    """Return a copy of a suite in ``folder``, with the programs that its tests call."""
    download(suite)
    source = folder / suite.source.name
    for each in ("tests", "utils"):
        shutil.copytree(suite.source / each, source / each, dirs_exist_ok=True)
    shutil.copy(suite.source / "runtest", source)
    (source / "src").mkdir(exist_ok=True)
    # Valkey's suite checks that the server program exists, but does not start it.
    for name in ("cli", "benchmark", "server"):
        link = source / "src" / f"{suite.package}-{name}"
        link.unlink(missing_ok=True)
        if tool := suite.program(name):
            link.symlink_to(tool)
    for name in OPENED:
        unit = source / "tests" / "unit" / f"{name}.tcl"
        unit.write_text(unit.read_text().replace("external:skip", "external:run", 1))
    # A node refuses this setting, which would end the unit. The only test that needs it is a known difference.
    expiry = source / "tests" / "unit" / "expire.tcl"
    expiry.write_text(expiry.read_text().replace(" overrides {hz 100}}", "}"))
    return source


def units_of(suite: Suite) -> list[str]:
    """Return the units that can run against an external server. The others test replication, persistence and Redis Cluster."""
    source = suite.source
    found = sorted(path for folder in ("unit", "unit/type") for path in (source / "tests" / folder).glob("*.tcl"))
    found = [path for path in found if EMPTY.isdisjoint((path.stem, f"{suite.package}/{path.stem}"))]
    return [*(str(path.relative_to(source / "tests").with_suffix("")) for path in found), f"integration/{suite.package}-cli"]


def run_tcl(suite: Suite, folder: Path, wanted: Sequence[str], known: Collection[str], start: Start = one_node) -> dict[str, str]:
    """Run a suite's units, each on fresh nodes, and return the failures. Skips known failures, which can spoil later tests."""
    left_out = [*known, *(ON_THREE_NODES if start is three_nodes else ())]
    skipped = [part for name in left_out for part in ("--skiptest", name)]
    # DEBUG DIGEST-VALUE reads the node's own copy, which may lag behind the primary's.
    skipped += ["--ignore-digest"] if start is three_nodes else []
    source = prepared_source(suite, folder)
    failures: dict[str, str] = {}
    total_passed = total_skipped = 0
    for unit in wanted or units_of(suite):
        with start(folder, "always" if unit in ALWAYS_SYNCED else "everysec") as port:
            # The suite looks for a port near this one. It would not notice an outgoing connection in the ephemeral range.
            base = 20_000 + free_port() % 10_000
            command = ["./runtest", "--host", "127.0.0.1", "--port", str(port), "--baseport", str(base), "--durable"]
            command += ["--tags", TAGS, "--timeout", str(TEST_SECONDS)]
            written = folder / f"{suite.package}-{unit.replace('/', '-')}.txt"
            with written.open("w") as output:
                limited = ["timeout", "--foreground", str(UNIT_SECONDS), *command, *skipped, "--single", unit]
                ended = subprocess.run(limited, cwd=source, stdout=output, stderr=output, check=False)
        lines = COLOURS.sub("", written.read_text(errors="replace")).splitlines()
        passed = sum(line.startswith("[ok]") for line in lines)
        total_passed += passed
        total_skipped += sum(line.startswith("[skip]") for line in lines)
        failed = _failures_in(unit, lines)
        if not failed and (ended.returncode or not passed):
            failed = {f"{unit} as a whole": f"ended with {ended.returncode} after {passed} tests: see {written}"}
        failures |= {f"{name} ({suite.package})": text for name, text in failed.items()}
        why = set() if passed else {line.rpartition(": ")[2] for line in lines if line.startswith("[ignore]")}
        say(f"{unit}: {passed} passed{''.join(f'; {name}' for name in (*failed, *sorted(why)))}")
    say(f"{suite.package} {suite.version}: {total_passed} passed, {len(failures)} failed, {total_skipped} skipped as known")
    return failures


def _failures_in(unit: str, lines: Sequence[str]) -> dict[str, str]:
    failed: dict[str, str] = {}
    for i, line in enumerate(lines):
        if line.startswith(("[err]: ", "[exception]: ", "[TIMEOUT]: ")):
            name = line.partition(": ")[2].rpartition(" in tests/")[0] or f"{unit} as a whole"
            failed[name] = " ".join([line, *lines[i + 1 : i + 4]])[:1000]
    return failed


# redis-py's tests


def download_redis_py() -> None:
    """Install the locked redis-py with what its tests need, and unpack its source."""
    installed = REDIS_PY_PYTHON.parents[1] / LOCK.name
    if installed.exists() and installed.read_text() == LOCK.read_text():
        return
    subprocess.run([sys.executable, "-m", "venv", installed.parent], check=True)
    fetch = ("download", "-q", "--no-deps", "--no-binary", "redis", "-d", str(WORK), REDIS_PY)
    for command in (fetch, ("install", "-q", "-r", str(LOCK))):
        subprocess.run([REDIS_PY_PYTHON, "-m", "pip", "--disable-pip-version-check", *command], check=True)
    shutil.unpack_archive(f"{REDIS_PY_SOURCE}.tar.gz", WORK, filter="data")
    shutil.copy(LOCK, installed)


def redis_py_files() -> list[str]:
    """Return the files of redis-py's tests that need only one plain server."""
    paths = (f"{folder}/test_{name}.py" for name in REDIS_PY_FILES for folder in ("tests", "tests/test_asyncio"))
    return [path for path in paths if (REDIS_PY_SOURCE / path).exists()]


def run_redis_py(folder: Path, wanted: Sequence[str], known: Collection[str]) -> dict[str, str]:
    """Run redis-py's tests against a node, and return those that fail there but not against redis-server."""
    download_redis_py()
    (folder / "one_server.py").write_text(ONE_SERVER)
    selected = wanted or redis_py_files()
    search = [each for each in selected if "/test_search.py" in each]
    others = [each for each in selected if each not in search]
    failures: dict[str, str] = {}
    for protocol in ("2", "3"):
        ours = _redis_py_failures(folder, node, protocol, others)
        unknown = {name: text for name, text in ours.items() if name not in known}
        # Whole files, because some tests depend on what earlier ones leave behind.
        # redis-server has no modules, so every failure of their tests counts.
        files = sorted({file for name in unknown if not (file := name.partition("::")[0]).endswith("/test_json.py")})
        theirs = _redis_py_failures(folder, redis_server, protocol, files)
        ours = _redis_py_failures(folder, node, protocol, search)
        unknown |= {name: text for name, text in ours.items() if name not in known and not (known and lacks_feature(name, text))}
        failures |= {f"{name} (RESP{protocol})": text for name, text in unknown.items() if name not in theirs}
    return failures


def missing_search_features() -> dict[str, list[str]]:
    """Return the functions among redis-py's search tests that need each missing feature."""
    return dict(tomllib.loads(KNOWN.read_text())["missing_search_features"])


def lacks_feature(test: str, failure: str) -> bool:
    """Return whether a search test is listed for a feature that its failure names. Any other failure may be a wrong answer."""
    function = test.partition("[")[0].rpartition("::")[2]
    return any(
        function in functions and feature.upper() in failure.upper() for feature, functions in missing_search_features().items()
    )


def _redis_py_failures(folder: Path, start: Callable[[int], list[str]], protocol: str, files: Sequence[str]) -> dict[str, str]:
    if not files:
        return {}
    port = free_port()
    urls = ("--redis-url", f"redis://127.0.0.1:{port}/0", "--redis-mod-url", f"redis://127.0.0.1:{port}/0")
    marks = " and ".join(f"not {mark}" for mark in NOT_OURS)
    # For its own style of traceback, pytest parses the whole file again after each failure.
    options = ("-q", "--tb=native", "-rfE", "-p", "one_server", "--timeout=60", "--protocol", protocol, "-m", marks)
    # These would ask a cluster at a port of their own choice.
    left_out = ("-k", "not after_ssubscribe")
    with server(start(port), port, folder / f"{start.__name__}.log"):
        run = subprocess.run(
            [REDIS_PY_PYTHON, "-m", "pytest", *options, *left_out, *urls, *files],
            cwd=REDIS_PY_SOURCE,
            # pytest shortens the errors in its summary to COLUMNS.
            env=os.environ | {"PYTHONPATH": str(folder), "ONE_SERVER": str(port), "COLUMNS": "500"},
            capture_output=True,
            text=True,
            check=False,
        )
    with (folder / f"{start.__name__}-resp{protocol}.txt").open("a") as output:
        output.write(run.stdout)
    if run.returncode not in (0, 1):
        sys.exit(f"redis-py's tests did not run:\n{run.stdout}{run.stderr}")
    say(f"redis-py, RESP{protocol}, {start.__name__}: {run.stdout.strip().rpartition(chr(10))[2].strip('= ')}")
    return dict(re.findall(r"(?m)^(?:FAILED|ERROR) (\S+)(.*)$", run.stdout))


def known_failures(suite: str) -> set[str]:
    """Return the tests of a suite that are expected to fail."""
    differences = tomllib.loads(KNOWN.read_text())["difference"]
    return {name for each in differences for key in ("tests", suite.removesuffix("-three")) for name in each.get(key, ())}


def main() -> None:
    """Run what the command line names."""
    suites: dict[str, Callable[[Path, Sequence[str], Collection[str]], dict[str, str]]] = {
        "redis": partial(run_tcl, REDIS),
        "valkey": partial(run_tcl, VALKEY),
        "redis-three": partial(run_tcl, REDIS, start=three_nodes),
        "valkey-three": partial(run_tcl, VALKEY, start=three_nodes),
        "redis-py": run_redis_py,
    }
    (WORK / "runs").mkdir(parents=True, exist_ok=True)
    if sys.argv[1:] == ["--download"]:
        download_redis_py()
        download(REDIS)
        download(VALKEY)
        return
    arguments = [each for each in sys.argv[1:] if each != "--known"]
    named, wanted = (arguments[:1], arguments[1:]) if arguments else ([each for each in suites if each != "valkey-three"], [])
    if not set(named) <= suites.keys():
        sys.exit(__doc__)
    folder = Path(tempfile.mkdtemp(dir=WORK / "runs"))
    failures: dict[str, str] = {}
    for suite in named:
        failures |= suites[suite](folder, wanted, () if "--known" in sys.argv else known_failures(suite))
    for name, text in failures.items():
        say(f"\n{name}\n    {text}")
    say(f"\n{len(failures)} differences that are not known")
    if failures:
        sys.exit(f"the logs are in {folder}")
    shutil.rmtree(folder)


if __name__ == "__main__":
    main()
