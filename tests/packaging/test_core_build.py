"""tools/build_core.py, tested with a two-line core."""

import os
import re
import shutil
import subprocess
import sys
import sysconfig
from typing import TYPE_CHECKING

import pytest

from tests.conftest import BUILD_SECONDS, program
from tests.plugins.conftest import ROOT
from tools.build_core import CACHE_MAX_BYTES, CannotBuildError, find_compiler

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.ecosystem

FAILED = "HyperCache cannot build its compiled core: "


class Checkout:
    """A checkout with the build tool and a core that defines one number."""

    def __init__(self, directory: Path, cache: Path | None = None) -> None:
        self.cache = cache or directory / "cache"
        self.core = directory / "hypercache" / "core"
        self.core.mkdir(parents=True)
        (directory / "tools").mkdir()
        self.tool = shutil.copy(ROOT / "tools" / "build_core.py", directory / "tools")
        shutil.copy(ROOT / "hypercache" / "core" / "sources.py", self.core)
        (self.core / "_compiled.pyx").write_text('include "number.pxi"\n')
        self.write_number("1")

    def write_number(self, text: str) -> None:
        (self.core / "number.pxi").write_text(f"NUMBER = {text}\n")

    def build(self, *options: str, **environment: str) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, str(self.tool), *options]
        return subprocess.run(
            command,
            env={**os.environ, "CFLAGS": "-O0", "XDG_CACHE_HOME": str(self.cache), **environment},
            capture_output=True,
            text=True,
            timeout=BUILD_SECONDS,
            check=False,
        )

    def number(self) -> str:
        code = "from _compiled import NUMBER; print(NUMBER)"
        return subprocess.run(
            [sys.executable, "-c", code], cwd=self.core, capture_output=True, text=True, check=True
        ).stdout.strip()

    @property
    def module(self) -> Path | None:
        return next(self.core.glob("*.so"), None)


@pytest.fixture
def checkout(tmp_path: Path) -> Checkout:
    program("cc", "gcc")
    return Checkout(tmp_path)


def test_core_is_rebuilt_only_if_the_source_content_changed(checkout: Checkout) -> None:
    assert checkout.build().returncode == 0
    assert checkout.number() == "1"
    assert checkout.module is not None
    made = checkout.module.stat()
    (checkout.core / "number.pxi").touch()
    checkout.build()
    assert checkout.module.stat().st_ino == made.st_ino
    # Like a moved or unpacked file: changed, but with an mtime older than the build.
    checkout.write_number("2")
    os.utime(checkout.core / "number.pxi", (1, 1))
    checkout.build()
    assert checkout.number() == "2"


def test_source_in_a_subfolder_triggers_a_rebuild_and_the_wait_is_announced(checkout: Checkout) -> None:
    (checkout.core / "_compiled.pyx").write_text('include "table/number.pxi"\n')
    (checkout.core / "table").mkdir()
    for number in "12":
        (checkout.core / "table" / "number.pxi").write_text(f"NUMBER = {number}\n")
        assert checkout.build("--quick").stdout.startswith("Compiling the core")
        assert checkout.number() == number
    assert checkout.build("--quick").stdout == ""


def test_failed_build_removes_the_stale_module_and_says_why(checkout: Checkout) -> None:
    (checkout.core / f"_compiled{sysconfig.get_config_var('EXT_SUFFIX')}").write_bytes(b"of older sources")
    assert checkout.module is not None
    checkout.write_number("(")
    failed = checkout.build()
    assert failed.returncode == 1
    assert checkout.module is None
    assert re.fullmatch(rf"{FAILED}Cython failed: \S*number\.pxi:\d+:\d+: Expected .*", failed.stderr.splitlines()[-1])
    checkout.write_number("3")
    assert checkout.build().returncode == 0
    assert checkout.number() == "3"


@pytest.mark.parametrize(
    ("environment", "reason"),
    [
        ({"PATH": "/nowhere"}, "install a C compiler (Debian: apt install gcc libc6-dev)"),
        ({"CFLAGS": "-nostdinc"}, "install the headers of the C library (Debian: apt install libc6-dev)"),
        ({"CC": "no-such-compiler -m64"}, "install no-such-compiler, which CC names"),
        ({"CFLAGS": "'-O2"}, "CFLAGS cannot be read: No closing quotation"),
    ],
)
def test_a_machine_that_cannot_build_gets_one_line(checkout: Checkout, environment: dict[str, str], reason: str) -> None:
    done = checkout.build(**environment)
    assert (done.returncode, done.stdout, done.stderr) == (1, "", f"{FAILED}{reason}\n")


def test_all_that_is_missing_is_named_at_once(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.delenv("CC", raising=False)
    monkeypatch.setattr(sysconfig, "get_path", lambda _: str(tmp_path))
    packages = f"gcc libc6-dev python{sysconfig.get_python_version()}-dev"
    with pytest.raises(CannotBuildError, match=rf"^install a C compiler and Python's headers \(Debian: apt install {packages}\)$"):
        find_compiler()


def test_user_include_paths_take_precedence_over_python_headers(checkout: Checkout, tmp_path: Path) -> None:
    (tmp_path / "Python.h").write_text("#error another processor's\n")
    failed = checkout.build(CPPFLAGS=f"-I{tmp_path}")
    assert failed.returncode == 1
    assert failed.stderr.endswith("error: #error another processor's\n")


def test_compiler_without_sanitizers_skips_their_tests(checkout: Checkout, tmp_path: Path) -> None:
    compiler = tmp_path / "plain-cc"
    compiler.write_text(
        '#!/bin/sh\ncase "$*" in *-fsanitize=*) echo "error: cannot find -lasan" >&2; exit 1;; esac\nexec cc "$@"\n'
    )
    compiler.chmod(0o755)
    done = checkout.build("--sanitize", str(tmp_path / "sanitized"), CC=str(compiler))
    assert done.returncode == os.EX_UNAVAILABLE
    reason = f"{compiler} has no sanitizers: {compiler} failed: error: cannot find -lasan"
    assert done.stderr == f"Tests under sanitizers are left out: {reason}\n"
    assert checkout.build(CC=str(compiler)).returncode == 0


def recording_compiler(path: Path, *, version: str = "1", refuses: str = "nothing") -> str:
    """Write a compiler that appends its arguments to the file `calls` beside it."""
    cases = f"--version) echo {version}; exit;; *{refuses}*) exit 1;;"
    path.write_text(f'#!/bin/sh\ncase "$*" in {cases} esac\necho "$*" >>{path.parent}/calls\nexec cc "$@"\n')
    path.chmod(0o755)
    return str(path)


def test_second_checkout_takes_the_module_from_the_cache(checkout: Checkout, tmp_path: Path) -> None:
    assert checkout.build().stdout.startswith("Compiling the core")
    second = Checkout(tmp_path / "second", checkout.cache)
    assert (second.build().stdout, second.number()) == ("", "1")
    second.write_number("2")
    second.build()
    assert (checkout.number(), second.number()) == ("1", "2")


def test_cache_has_no_module_for_other_flags_another_compiler_or_the_local_processor(checkout: Checkout, tmp_path: Path) -> None:
    def compiles(version: str, flags: str) -> bool:
        compiler = recording_compiler(tmp_path / "other-cc", version=version)
        output = checkout.build(CC=compiler, CFLAGS=flags).stdout
        assert checkout.module is not None
        checkout.module.unlink()
        return bool(output)

    builds = [("1", "-O0"), ("1", "-O0"), ("2", "-O0"), ("1", "-O1"), ("1", "-O0 -march=native"), ("1", "-O0 -march=native")]
    assert [compiles(*each) for each in builds] == [True, False, True, True, True, True]
    assert len(list(checkout.cache.rglob("*.c"))) == 1


def test_cache_that_cannot_be_written_is_ignored(checkout: Checkout) -> None:
    checkout.cache.write_text("a file, not a folder")
    done = checkout.build()
    assert (done.returncode, done.stderr, checkout.number()) == (0, "", "1")


def test_cache_drops_its_oldest_files(checkout: Checkout) -> None:
    old = checkout.cache / "hypercache" / "old.so"
    old.parent.mkdir(parents=True)
    with old.open("wb") as sparse:
        sparse.truncate(CACHE_MAX_BYTES)
    os.utime(old, (1, 1))
    checkout.build()
    assert not old.exists()
    assert len(list(old.parent.glob("*.so"))) == 1


@pytest.mark.parametrize("refuses", ["nothing", "-flto"])
def test_code_is_generated_on_all_cores_if_the_compiler_can(checkout: Checkout, tmp_path: Path, refuses: str) -> None:
    assert checkout.build(CC=recording_compiler(tmp_path / "other-cc", refuses=refuses)).returncode == 0
    is_parallel = "-flto=" in (tmp_path / "calls").read_text().splitlines()[-1]
    assert (checkout.number(), is_parallel) == ("1", refuses == "nothing" and len(os.sched_getaffinity(0)) > 1)
