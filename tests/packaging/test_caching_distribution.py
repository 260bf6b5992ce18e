"""The light distribution hypercache-caching, which ships hypercache/caching as the package ``hypercache_caching``."""

import ast
import os
import re
import subprocess
import sys
import tomllib
import venv
from email import message_from_bytes
from pathlib import Path

import pytest
import redis

from hypercache import __version__, cached
from tests.conftest import BUILD_SECONDS, program
from tests.packaging.checkouts import CACHING_PROJECT, copy_sources
from tests.packaging.test_archives import SECRET, contents
from tests.packaging.test_core_installed import Environment, build
from tests.plugins.conftest import ROOT

SOURCES = ROOT / "hypercache" / "caching"
PROJECT = tomllib.loads((ROOT / CACHING_PROJECT / "pyproject.toml").read_text())["project"]
APPLICATION = Path(__file__).with_name("portable_application.py")
VARIABLES = {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "HYPERCACHE"))}


def run(*command: object, cwd: Path, **variables: str) -> str:
    environment = {**VARIABLES, **variables}
    done = subprocess.run(
        list(map(str, command)), cwd=cwd, env=environment, capture_output=True, text=True, check=False, timeout=BUILD_SECONDS
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout.strip()


def pip(python: object, *arguments: object, **variables: str) -> str:
    return run(sys.executable, "-m", "pip", "--python", python, "--disable-pip-version-check", *arguments, cwd=ROOT, **variables)


@pytest.mark.medium
def test_the_sources_import_only_redis_py_the_extra_and_django() -> None:
    imported = set()
    for path in SOURCES.rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Import):
                imported |= {alias.name for alias in node.names}
            elif isinstance(node, ast.ImportFrom) and not 0 < node.level <= len(path.relative_to(SOURCES).parts):
                imported.add("hypercache" if node.level else node.module)
    assert {name.partition(".")[0] for name in imported} - sys.stdlib_module_names == {"redis", "cachetools", "django"}


def test_the_requirements_and_the_licence_are_those_of_the_server() -> None:
    server = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    extras = server["optional-dependencies"]
    assert PROJECT["dependencies"] == extras["redis"]
    assert PROJECT["dependencies"] + PROJECT["optional-dependencies"]["local"] == extras["local"]
    assert PROJECT["requires-python"] == server["requires-python"]
    assert (ROOT / CACHING_PROJECT / "LICENSE").read_text() == (ROOT / "LICENSE").read_text()


@pytest.fixture(scope="module")
def checkout(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a git repository of the sources, with a stray key in the folders that the build reads."""
    copy = copy_sources(tmp_path_factory.mktemp("sources") / "hypercache")
    git = (program("git", "git"), "-c", "user.name=test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false")
    for arguments in (["init"], ["add", "."], ["commit", "--message", "Add the sources"]):
        run(*git, *arguments, cwd=copy)
    for folder in (CACHING_PROJECT, "hypercache/caching"):
        (copy / folder / "keys").write_bytes(SECRET)
    return copy


@pytest.mark.slow
def test_the_wheel_is_pure_python_and_the_source_archive_builds_the_same(tmp_path: Path) -> None:
    assert [path for path in (ROOT / CACHING_PROJECT).rglob("*") if path.is_symlink()] == []
    wheel = build("wheel", tmp_path / "wheel", ROOT / CACHING_PROJECT)
    assert wheel.name == f"hypercache_caching-{__version__}-py3-none-any.whl"
    files, metadata = contents(wheel), f"hypercache_caching-{__version__}.dist-info"
    modules = {f"hypercache_caching/{path.relative_to(SOURCES)}": path.read_bytes() for path in SOURCES.rglob("*.py")}
    assert {name: data for name, data in files.items() if not name.startswith(metadata)} == modules | {
        "hypercache_caching/py.typed": b""
    }
    assert files[f"{metadata}/licenses/LICENSE"] == (ROOT / "LICENSE").read_bytes()
    required = message_from_bytes(files[f"{metadata}/METADATA"]).get_all("Requires-Dist")
    assert [each for each in required if "extra ==" not in each] == ["redis>=5.1"]
    for name, data in contents(build("sdist", tmp_path / "sdist", ROOT / CACHING_PROJECT)).items():
        (tmp_path / "unpacked" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "unpacked" / name).write_bytes(data)
    assert contents(build("wheel", tmp_path / "again", tmp_path / "unpacked")) == files


@pytest.mark.ecosystem
@pytest.mark.parametrize("kind", ["sdist", "wheel"])
def test_an_archive_has_no_stray_files(checkout: Path, tmp_path: Path, kind: str) -> None:
    files = contents(build(kind, tmp_path, checkout / CACHING_PROJECT))
    assert "hypercache_caching/django.py" in files
    assert [name for name, data in files.items() if SECRET in data] == []


@pytest.mark.slow
@pytest.mark.process
def test_it_works_without_posix_and_shares_results_with_the_server_package(hypercache_node, caching_package, tmp_path) -> None:
    with redis.Redis(port=hypercache_node.port) as client:
        calls = []

        @cached(client, ttl=600, name="shared", secret="test")
        def shared(number: int) -> str:
            calls.append(number)
            return "server"

        shared(1)
        output = run(
            sys.executable,
            APPLICATION,
            cwd=tmp_path,
            PYTHONPATH=str(caching_package),
            HYPERCACHE_URL=hypercache_node.url,
            HYPERCACHE_SECRET="test",
        )
        assert output == "server light"
        assert (shared(2), calls) == ("light", [1])


@pytest.mark.ecosystem
@pytest.mark.parametrize("source", ["path", "git"])
def test_the_documented_commands_install_it_with_redis_py_alone(checkout: Path, hypercache_node, tmp_path, source) -> None:
    commands = re.findall(
        r"^pip install \"?(.*hypercache-caching.*?)\"?$", (ROOT / "docs/guide/installing.md").read_text(), re.MULTILINE
    )
    (requirement,) = (each for each in commands if ("git+" in each) == (source == "git"))
    requirement = re.sub(r"git\+https://[^#]+", f"git+file://localhost{checkout}", requirement).replace("./", f"{checkout}/")
    venv.create(tmp_path / "environment", symlinks=True)
    python = tmp_path / "environment" / "bin" / "python"
    pip(python, "install", requirement)
    installed = {line.partition("==")[0].replace("_", "-") for line in pip(python, "list", "--format=freeze").splitlines()}
    assert installed == {"hypercache-caching", "redis"}
    code = "from hypercache_caching import cached; f = cached(ttl=60, name='f')(lambda: 7); print(f(), f(), f.cache_stats().hits)"
    assert run(python, "-c", code, cwd=tmp_path, HYPERCACHE_URL=hypercache_node.url, HYPERCACHE_SECRET="test") == "7 7 1"


@pytest.mark.ecosystem
def test_either_distribution_can_be_removed_without_harm_to_the_other(checkout: Path, tmp_path: Path) -> None:
    environment = Environment(tmp_path / "environment")
    programs = {
        "hypercache-server": "from hypercache import cached; from hypercache.caching.django import HyperCache",
        "hypercache-caching": "from hypercache_caching import cached; from hypercache_caching.django import HyperCache",
    }
    sources = {"hypercache-server": f"git+{checkout.as_uri()}", "hypercache-caching": checkout / CACHING_PROJECT}

    def works(name: str) -> bool:
        command = [environment.python, "-c", programs[name]]
        return not subprocess.run(command, cwd=tmp_path, env=VARIABLES, capture_output=True, check=False).returncode

    # The build is faster without the core.
    environment.install(sources["hypercache-server"], HATCH_BUILD_NO_HOOKS="true")
    assert list(map(works, programs)) == [True, False]
    for name in reversed(programs):
        environment.install(sources["hypercache-caching"])
        assert list(map(works, programs)) == [True, True]
        pip(environment.python, "uninstall", "--yes", name)
        assert [each for each in programs if not works(each)] == [name]
