"""tools/build_core.py, tested with a two-line core."""

from __future__ import annotations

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

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.ecosystem


class Checkout:
    """A checkout with the build tool and a core that defines one number."""

    def __init__(self, directory: Path) -> None:
        self.core = directory / "hypercache" / "core"
        self.core.mkdir(parents=True)
        (directory / "tools").mkdir()
        self.tool = shutil.copy(ROOT / "tools" / "build_core.py", directory / "tools")
        (self.core / "_compiled.pyx").write_text('include "number.pxi"\n')
        self.write_number("1")

    def write_number(self, text: str) -> None:
        (self.core / "number.pxi").write_text(f"NUMBER = {text}\n")

    def build(self, *options: str, **environment: str) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, str(self.tool), *options]
        return subprocess.run(
            command,
            env={**os.environ, "CFLAGS": "-O0", **environment},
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

    @property
    def note(self) -> str:
        return (self.core / "not_built.txt").read_text()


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
    assert re.fullmatch(r"Cython failed: \S*number\.pxi:\d+:\d+: Expected .*\n", checkout.note)
    assert failed.stderr.endswith(f"its core was not built: {checkout.note}")
    checkout.write_number("3")
    assert checkout.build().returncode == 0
    assert checkout.number() == "3"
    assert not (checkout.core / "not_built.txt").exists()


@pytest.mark.parametrize(
    ("environment", "reason"),
    [
        ({"PATH": "/nowhere"}, "there is no C compiler (Debian packages gcc and libc6-dev)"),
        ({"CC": "no-such-compiler -m64"}, "CC names no-such-compiler, which is not there"),
        ({"CFLAGS": "'-O2"}, "CFLAGS cannot be read: No closing quotation"),
    ],
)
def test_a_machine_that_cannot_build_is_no_error(checkout: Checkout, environment: dict[str, str], reason: str) -> None:
    done = checkout.build(**environment)
    assert done.returncode == 0
    assert done.stderr == f"HyperCache runs in Python alone, and slower: its core was not built: {reason}\n"
    assert checkout.note == f"{reason}\n"


def test_user_include_paths_take_precedence_over_python_headers(checkout: Checkout, tmp_path: Path) -> None:
    (tmp_path / "Python.h").write_text("#error another processor's\n")
    assert checkout.build(CPPFLAGS=f"-I{tmp_path}").returncode == 1
    assert checkout.note.endswith("error: #error another processor's\n")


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
