"""The library, as the package ``hypercache_caching``, with other versions of Python and redis-py and in forking servers."""

import os
import re
import shutil
import signal
import subprocess
import sys
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.request import urlopen

import pytest

from hypercache import cached, caching
from tests.certificates import TestAuthority
from tests.conftest import BUILD_SECONDS, PATIENCE_SECONDS, NodeProcess, free_port, wait_until

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    import redis

pytestmark = [pytest.mark.trial, pytest.mark.process]

HERE = Path(__file__).parent
ROOT = HERE.parents[1]
PYTHONS = re.findall(r"Python :: (3\.\d+)", (ROOT / "packages" / "hypercache-caching" / "pyproject.toml").read_text())
REDIS_PY = ["==5.1.0", "==5.3.*", "==6.*", "==7.0.*", "==7.1.*", "==7.*", "==8.0.*", "==8.1.*", ""]
SEND_TASKS = "import celery; app = celery.Celery(); [app.send_task('report') for _ in range(4)]"


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[str]]:
    """Return the client ports of a node with TLS and a password, and its authority."""
    files = TestAuthority(tmp_path_factory.mktemp("certificates")).node(1)
    settings = ("resp.password=secret", f"resp_tls.certificate={files.certificate}", f"resp_tls.key={files.key}")
    options = ("--resp=0", "--listen=0", "--admin=off", *(f"--set={each}" for each in settings))
    process = NodeProcess(tmp_path_factory.mktemp("secured"), *options)
    try:
        yield [str(process.wait_ready().resp_port), str(process.cluster_clients_port), str(files.ca)]
    finally:
        process.kill()


class Site:
    """A directory with the library, the test applications and other packages."""

    def __init__(self, directory: Path, node: NodeProcess) -> None:
        self._directory = directory
        shutil.copytree(Path(caching.__file__).parent, directory / "hypercache_caching")
        for path in HERE.glob("*_app.py"):
            shutil.copy(path, directory)
        url = f"redis://{node.resp}"
        self._variables = {**os.environ, "PYTHONPATH": str(directory), "HYPERCACHE_URL": url, "CELERY_BROKER_URL": f"{url}/1"}

    def install(self, *requirements: str) -> None:
        self.run("-m", "pip", "install", "--quiet", "--no-compile", "--target", ".", *requirements)

    def run(self, *arguments: str, python: str = sys.executable) -> str:
        options = {"cwd": self._directory, "env": self._variables, "timeout": BUILD_SECONDS}
        done = subprocess.run([python, *arguments], capture_output=True, text=True, check=False, **options)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    @contextmanager
    def serve(self, *arguments: str) -> Iterator[int]:
        process = subprocess.Popen([sys.executable, *arguments], cwd=self._directory, env=self._variables, start_new_session=True)
        try:
            yield process.pid
        finally:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()


@pytest.fixture
def site(tmp_path: Path, node: NodeProcess, client: redis.Redis) -> Site:
    return Site(tmp_path, node)


@pytest.fixture(params=PYTHONS)
def python(request: pytest.FixtureRequest) -> str:
    prefix = ROOT / ".venv" / "pythons" / request.param
    if not (prefix / ".installed").exists():
        pytest.skip(f"Python {request.param} is not installed: make pythons, which needs micromamba")
    return str(prefix / "bin" / "python")


def test_every_kind_of_client_works(site: Site, node: NodeProcess, secured: list[str]) -> None:
    assert site.run("compatibility_app.py", str(node.resp_port), str(node.cluster_clients_port), *secured) == ""


CONNECT = """
import os, sys, redis
from hypercache_caching import cached
for os.environ["HYPERCACHE_URL"] in sys.argv[1:]:
    try:
        print(cached(ttl=1, name="f", fail_open=False)(lambda: "connected")())
    except redis.ConnectionError as error:
        print("refused" if "certificate verify failed" in str(error) else error)
"""


@pytest.mark.parametrize("version", [None, pytest.param(REDIS_PY[0], marks=pytest.mark.ecosystem)])
def test_url_verifies_the_authority_and_the_host_name(site: Site, tmp_path: Path, version: str | None) -> None:
    if version:
        site.install(f"redis{version}")
    files, other = TestAuthority(tmp_path / "own").node(1), TestAuthority(tmp_path / "other")
    settings = (f"--set=resp_tls.certificate={files.certificate}", f"--set=resp_tls.key={files.key}")
    # The certificate is not for this address.
    process = NodeProcess(tmp_path / "node", "--resp=127.0.0.2:0", "--listen=0", "--admin=off", *settings)
    try:
        address, trust = process.wait_ready().resp, f"ssl_ca_certs={files.ca}"
        outcomes = {
            f"rediss://{address}?{trust}": "refused",
            f"rediss+sentinel://{address}/mymaster?{trust}": "refused",
            f"rediss://{address}?ssl_ca_certs={other.ca}&ssl_check_hostname=false": "refused",
            f"rediss://{address}?{trust}&ssl_check_hostname=false": "connected",
            f"rediss://{address}?ssl_cert_reqs=none": "connected",
        }
        assert site.run("-c", CONNECT, *outcomes).splitlines() == list(outcomes.values())
    finally:
        process.kill()


def test_forked_process_inherits_no_lock_computation_or_connection(site: Site) -> None:
    assert "local tier" not in site.run("forking_app.py")


@pytest.mark.ecosystem
@pytest.mark.parametrize("version", REDIS_PY)
def test_every_kind_of_client_works_with_each_redis_py(site: Site, node: NodeProcess, secured: list[str], version: str) -> None:
    site.install(f"redis{version}", "cachetools==5.3.0" if version == REDIS_PY[0] else "cachetools")
    # -S hides the development environment, with its hiredis.
    assert (
        site.run(*["-S"] * (version == ""), "compatibility_app.py", str(node.resp_port), str(node.cluster_clients_port), *secured)
        == ""
    )
    assert "local tier" not in site.run("forking_app.py")


@pytest.mark.ecosystem
def test_library_passes_its_tests_and_derives_the_same_keys_with_each_python(site: Site, python: str) -> None:
    argument = "['é', 1.5, collections.defaultdict(list), pathlib.Path('a'), datetime.datetime(1, 1, 1, tzinfo=datetime.UTC)]"
    imports = "import collections, datetime, pathlib; from hypercache_caching import cached"
    key = f"{imports}; print(cached(ttl=1, name='f')(lambda a, b=2: 0).key({argument}))"
    assert site.run("-c", key, python=python) == site.run("-c", key)
    # The tests start nodes, and each version of Python needs its own build of the core.
    if subprocess.run([python, "-c", "import hypercache.core"], cwd=ROOT, capture_output=True, check=False).returncode:
        subprocess.run([python, "tools/build_core.py", "--quick"], cwd=ROOT, check=True, timeout=BUILD_SECONDS)
    command = [python, "-m", "pytest", "-q", "-p", "no:cacheprovider", "-m", "not ecosystem and not slow", str(HERE)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False, timeout=BUILD_SECONDS)
    assert done.returncode == 0, done.stdout + done.stderr


def assert_workers_have_coherent_local_tiers(client: redis.Redis, parent: int, ask: Callable[[], list[Any]]) -> None:
    """``ask`` returns the process id of a worker, and the result of a local hit there: the process that has computed it."""
    answers: dict[int, int] = {}
    wait_until(lambda: answers.update(ask()) or len(answers) == 2, what="answers from both workers")
    assert (set(answers.values()), parent in answers) == ({parent}, False)
    assert cached(client, ttl=1, name="origin")(lambda: 0).invalidate()
    wait_until(lambda: answers.update(ask()) or parent not in answers.values(), 20, what="a new result in both workers")
    (origin,) = set(answers.values())
    assert origin in answers


@pytest.mark.ecosystem
def test_gunicorn_with_preload(site: Site, client: redis.Redis) -> None:
    site.install("gunicorn")
    address = f"127.0.0.1:{free_port()}"

    def ask() -> list[tuple[int, ...]]:
        with suppress(OSError), urlopen(f"http://{address}", timeout=PATIENCE_SECONDS) as response:
            return [tuple(map(int, response.read().split()))]
        return []

    with site.serve("-m", "gunicorn", "--preload", "--workers=2", f"--bind={address}", "forking_app:wsgi") as parent:
        assert_workers_have_coherent_local_tiers(client, parent, ask)


@pytest.mark.ecosystem
def test_celery_with_prefork(site: Site, client: redis.Redis) -> None:
    site.install("celery[redis]")

    def ask() -> list[tuple[int, ...]]:
        site.run("-c", SEND_TASKS)
        return [tuple(map(int, client.blpop(["reports"], 60)[1].split())) for _ in range(4)]

    with site.serve(
        "-m", "celery", "--app=forking_app", "worker", "--pool=prefork", "--concurrency=2", "--without-mingle"
    ) as parent:
        assert_workers_have_coherent_local_tiers(client, parent, ask)
