"""The core in wheels and source archives, installed outside the checkout."""

import os
import subprocess
import sys
import sysconfig
import tarfile
import venv
from pathlib import Path
from zipfile import ZipFile

import pytest

from tests.conftest import BUILD_SECONDS, PATIENCE_SECONDS, program
from tests.packaging.checkouts import copy_sources
from tests.plugins.conftest import ROOT

pytestmark = pytest.mark.ecosystem

CORE = "hypercache/core/"


def build(kind: str, directory: Path, sources: Path = ROOT, **environment: str) -> Path:
    command = [sys.executable, "-m", "hatchling", "build", "-t", kind, "-d", str(directory)]
    subprocess.run(command, cwd=sources, env={**os.environ, **environment}, check=True, capture_output=True, timeout=BUILD_SECONDS)
    (built,) = directory.iterdir()
    return built


class Environment:
    """A fresh environment that shares the test environment's dependencies, but not HyperCache."""

    def __init__(self, directory: Path) -> None:
        venv.EnvBuilder(symlinks=True).create(directory)
        self.directory = directory
        self.python = str(directory / "bin" / "python")
        (site_packages,) = directory.glob("lib/*/site-packages")
        found = {sysconfig.get_path("purelib"), sysconfig.get_path("platlib")}
        (site_packages / "dependencies.pth").write_text("".join(f"{path}\n" for path in sorted(found)))

    def install(self, *arguments: Path | str, **environment: str) -> None:
        pip = [sys.executable, "-m", "pip", "--python", self.python, "--disable-pip-version-check", "install", "--quiet"]
        command = [*pip, "--no-deps", "--no-index", "--no-build-isolation", "--force-reinstall", *map(str, arguments)]
        # The build is faster without optimisation.
        variables = {**os.environ, "CFLAGS": "-O0", **environment}
        subprocess.run(command, env=variables, check=True, capture_output=True, timeout=BUILD_SECONDS)

    def core(self) -> str:
        """Import the installed core, and return the path of its package."""
        code = "from hypercache import core; print(core.__file__)"
        variables = {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "HYPERCACHE"))}
        command = [self.python, "-c", code]
        return subprocess.run(
            command, cwd=self.directory, env=variables, check=True, capture_output=True, text=True, timeout=PATIENCE_SECONDS
        ).stdout.strip()


@pytest.fixture
def environment(tmp_path: Path) -> Environment:
    program("cc", "gcc")
    return Environment(tmp_path / "environment")


def test_a_wheel_holds_the_core_for_this_python_and_machine(environment: Environment, tmp_path: Path) -> None:
    wheel = build("wheel", tmp_path / "wheel")
    suffix = sysconfig.get_config_var("EXT_SUFFIX")
    assert f"{CORE}_compiled{suffix}" in ZipFile(wheel).namelist()
    version = f"cp{sys.version_info[0]}{sys.version_info[1]}"
    assert f"-{version}-{version}-linux_" in wheel.name
    environment.install(wheel)
    assert environment.core() == f"{environment.directory}/lib/{Path(os.__file__).parent.name}/site-packages/{CORE}__init__.py"


def test_a_source_archive_is_compiled_where_it_is_installed(environment: Environment, tmp_path: Path) -> None:
    sources = copy_sources(tmp_path / "sources")
    # A two-line core compiles faster. test_archives.py checks that an archive has all of the real one.
    for path in (sources / CORE).rglob("*.p[xy][ix]"):
        path.unlink()
    (sources / CORE / "_compiled.pyx").write_text('include "number.pxi"\n')
    (sources / CORE / "number.pxi").write_text("NUMBER = 1\n")
    archive = build("sdist", tmp_path / "sdist", sources)
    with tarfile.open(archive) as opened:
        names = {name.partition("/")[2] for name in opened.getnames()}
    assert {f"{CORE}_compiled.pyx", f"{CORE}number.pxi", "hatch_build.py", "tools/build_core.py"} <= names
    assert not [name for name in names if name.endswith(".so")]
    environment.install(archive)
    assert environment.core().startswith(str(environment.directory))


@pytest.mark.parametrize("options", [(), ("--editable",)], ids=["wheel", "editable"])
def test_an_installation_without_a_compiler_fails_and_names_what_to_install(
    environment: Environment, tmp_path: Path, options: tuple[str, ...]
) -> None:
    with pytest.raises(subprocess.CalledProcessError) as failure:
        environment.install(*options, copy_sources(tmp_path / "sources"), CC="no-such-compiler")
    assert b"HyperCache cannot build its compiled core: install no-such-compiler, which CC names\n" in failure.value.stderr
    assert b"Traceback" not in failure.value.stderr
    assert not list(environment.directory.glob("lib/*/site-packages/*.dist-info"))


def test_no_core_is_built_for_a_python_that_pip_will_refuse(tmp_path: Path) -> None:
    sources = copy_sources(tmp_path / "sources")
    project = sources / "pyproject.toml"
    project.write_text(project.read_text().replace('requires-python = ">=', 'requires-python = "<'))
    with ZipFile(build("wheel", tmp_path / "dist", sources)) as wheel:
        assert [name for name in wheel.namelist() if name.startswith(CORE) and name.endswith(".so")] == []
