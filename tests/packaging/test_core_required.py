"""The server refuses to run without a core that was built from its sources, and the caching library needs none."""

import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from hypercache.core import _compiled
from tests.conftest import PATIENCE_SECONDS
from tests.plugins.conftest import ROOT
from tests.resp.exchange import EngineClient

if TYPE_CHECKING:
    from collections.abc import Callable

ADVICE = "run `make build` in a checkout, or install HyperCache again"
MODULE = Path(_compiled.__file__)
PROGRAMS = {
    "twistd": ("from twisted.scripts.twistd import run; run()", "-n", "--pidfile=", "hypercache", "node", "--help"),
    "hypercache": ("from hypercache.cli import main; main()", "--version"),
}


def unbuilt(core: Path) -> None:
    (core / MODULE.name).unlink()


def built_for_another_python(core: Path) -> None:
    (core / MODULE.name).rename(core / "_compiled.cpython-39-x86_64-linux-gnu.so")


def edited(core: Path) -> None:
    with (core / "table" / "table.pxi").open("a") as source:
        source.write("# changed\n")


def emptied(core: Path) -> None:
    (core / MODULE.name).write_bytes(b"")


def damaged(core: Path) -> None:
    with (core / MODULE.name).open("r+b") as module:
        module.write(b"junk")


@pytest.fixture
def core(tmp_path: Path) -> Path:
    """Return the core's folder in a copy of the package."""
    left_out = shutil.ignore_patterns("*.so", "dropin.cache")
    for package in ("hypercache", "twisted"):
        shutil.copytree(ROOT / package, tmp_path / package, ignore=left_out)
    return Path(shutil.copy(MODULE, tmp_path / "hypercache" / "core")).parent


def run(core: Path, code: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    command, folder = [sys.executable, "-c", code, *arguments], core.parents[1]
    variables = {**os.environ, "PYTHONPATH": str(folder)}
    return subprocess.run(command, cwd=folder, env=variables, capture_output=True, text=True, check=False, timeout=PATIENCE_SECONDS)


@pytest.mark.medium
@pytest.mark.parametrize(
    ("spoil", "state"),
    [
        (unbuilt, "is not built for this Python"),
        (built_for_another_python, "is not built for this Python"),
        (edited, "was built from other sources"),
        (emptied, "was built from other sources"),
        (damaged, "cannot be loaded ("),
    ],
)
def test_an_unusable_core_stops_each_program_with_one_line(core: Path, spoil: Callable[[Path], None], state: str) -> None:
    spoil(core)
    for program in PROGRAMS.values():
        done = run(core, *program)
        (line,) = done.stderr.splitlines()
        assert (done.returncode, done.stdout) == (1, "")
        assert line.startswith(f"hypercache: the compiled core of HyperCache {state}")
        assert line.endswith(ADVICE)


@pytest.mark.medium
def test_without_the_core_the_server_raises_import_error_and_the_caching_library_imports(core: Path) -> None:
    unbuilt(core)
    done = run(core, "import hypercache\ntry: hypercache.Node\nexcept ImportError as error: print(error)")
    assert done.stdout == f"the compiled core of HyperCache is not built for this Python: {ADVICE}\n"
    done = run(core, "from hypercache import cached; import hypercache.caching.django, hypercache.pytest_plugin")
    assert (done.returncode, done.stderr) == (0, "")


@pytest.mark.medium
def test_no_variable_turns_the_core_off(core: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HYPERCACHE_PURE", "1")
    code = (
        "import random; from hypercache.store import Store; print(type(Store('s', origin=1, rng=random.Random()).table).__module__)"
    )
    assert run(core, code).stdout == "hypercache.core._compiled\n"


def test_info_names_the_core() -> None:
    assert b"hypercache_core:compiled\r\n" in EngineClient().run("INFO", "server")
