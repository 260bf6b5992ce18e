#!/usr/bin/env python3
"""Builds `hypercache.core._compiled`, unless a build of the same sources and flags exists.

The target folder gets either the module or `not_built.txt` with a one-line reason. Cython must be installed. CC, CPPFLAGS, CFLAGS
and LDFLAGS are honored.
"""

from __future__ import annotations

import argparse
import hashlib
import os
import re
import shlex
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from pathlib import Path

CORE = Path(__file__).parents[1] / "hypercache" / "core"
NAME = "_compiled"
NOTE = "not_built.txt"
SOURCES = {".pyx", ".pxi", ".pxd", ".c", ".h"}
COMPILERS = ("cc", "gcc", "clang")
CYTHON = ["-3", "--line-directives", "-X", "boundscheck=False", "--module-name", "hypercache.core._compiled"]
# Signed chars and no fused multiply-add, so that results equal Python's on every processor.
ALWAYS = ["-shared", "-fPIC", "-fvisibility=hidden", "-fsigned-char", "-ffp-contract=off"]
# Signed overflow wraps, as in CPython's own build, so that overflow checks are not optimized away.
FAST = ["-O3", "-DNDEBUG", "-fwrapv"]
QUICK = ["-O0", "-fwrapv"]
# UBSan honors log_path only if it is linked statically. Reports need only line numbers; full debug information takes minutes more.
SANITIZE = ["-O1", "-g1", "-fno-omit-frame-pointer", "-fsanitize=address,undefined"]
SANITIZE += ["-static-libubsan", "-Wl,--exclude-libs,libubsan.a"]
UNAVAILABLE = os.EX_UNAVAILABLE


class CannotBuildError(Exception):
    """The machine lacks a compiler, headers or sanitizers."""


class FailedError(Exception):
    """Compilation failed.

    Args:
        reason: one line.
        output: the compiler's full output.
    """

    def __init__(self, reason: str, output: str) -> None:
        super().__init__(reason)
        self.output = output


def build(folder: Path, own_flags: list[str]) -> None:
    """Build the module into a folder, or write the reason why that failed.

    Args:
        folder: the target.
        own_flags: the optimization and sanitizer flags.

    Raises:
        CannotBuildError: the machine lacks a tool.
        FailedError: compilation failed.
    """
    module = folder / f"{NAME}{sysconfig.get_config_var('EXT_SUFFIX')}"
    note = folder / NOTE
    try:
        given = [*own_flags, *flags()]
        mark = fingerprint(given)
        for known in (module, CORE / module.name):
            if known.exists() and mark.encode() in known.read_bytes():
                if known != module:
                    shutil.copy(known, module)
                break
        else:
            # Remove the stale module first, so that a failed build cannot leave it in use.
            module.unlink(missing_ok=True)
            compile_into(module, given, mark)
    except (CannotBuildError, FailedError) as error:
        note.write_text(f"{error}\n")
        raise
    note.unlink(missing_ok=True)


def compile_into(module: Path, given: list[str], mark: str) -> None:
    """Compile the module and move it into place atomically. Running nodes keep the old one."""
    compiler = find_compiler()
    wait = "under a minute" if "-O0" in given else "2 to 4 minutes"
    sys.stdout.write(f"Compiling the core with Cython and {compiler[0]}. This takes {wait}, once per change.\n")
    sys.stdout.flush()
    partial = module.with_name(f".{NAME}.{os.getpid()}")
    with tempfile.TemporaryDirectory(prefix="hypercache-core-") as scratch:
        source = Path(scratch) / f"{NAME}.c"
        run([sys.executable, "-m", "cython", *CYTHON, str(CORE / f"{NAME}.pyx"), "-o", str(source)], "Cython")
        with source.open("a") as generated:
            generated.write(f'\nstatic const char hypercache_core_mark[] __attribute__((used)) = "{mark}";\n')
        try:
            run([*compiler, *given, str(source), "-o", str(partial), *variable("LDFLAGS")], compiler[0])
            partial.replace(module)
        finally:
            partial.unlink(missing_ok=True)


def fingerprint(given: list[str]) -> str:
    """Return a string that identifies a build by its sources and flags."""
    made = [CYTHON, variable("CC"), given, variable("LDFLAGS")]
    return f"{sources_mark()}{hashlib.sha256(repr(made).encode()).hexdigest()}"


def sources_mark() -> str:
    """Return the hash of the sources, which is embedded in every module built from them."""
    digest = hashlib.sha256()
    for path in sorted(CORE.rglob("*")):
        if path.suffix in SOURCES and path.name != f"{NAME}.c":
            digest.update(f"\0{path.relative_to(CORE)}\0".encode() + path.read_bytes())
    return f"hypercache-core:{digest.hexdigest()}:"


def flags() -> list[str]:
    """Return the fixed compiler flags and those from the environment."""
    headers = [f"-I{folder}" for folder in header_folders()]
    # The user's include paths come first: cross-compiling needs the target's Python headers.
    return [*ALWAYS, *variable("CPPFLAGS"), *headers, f"-I{CORE}", *variable("CFLAGS")]


def header_folders() -> list[str]:
    """Return the directories of Python's headers."""
    return sorted({sysconfig.get_path("include"), sysconfig.get_path("platinclude")})


def find_sanitizers() -> None:
    """Check that the C compiler supports the sanitizer flags.

    Raises:
        CannotBuildError: it does not, or there is no compiler.
    """
    compiler = find_compiler()
    with tempfile.TemporaryDirectory(prefix="hypercache-core-") as scratch:
        source = Path(scratch) / "empty.c"
        source.write_text("int nothing;\n")
        try:
            run([*compiler, *ALWAYS, *SANITIZE, str(source), "-o", str(source.with_suffix(".so"))], compiler[0])
        except FailedError as error:
            raise CannotBuildError(f"{compiler[0]} has no sanitizers: {error}") from None


def variable(name: str) -> list[str]:
    """Return the words of an environment variable.

    Raises:
        CannotBuildError: a quotation mark is left open.
    """
    try:
        return shlex.split(os.environ.get(name, ""))
    except ValueError as error:
        raise CannotBuildError(f"{name} cannot be read: {error}") from None


def find_compiler() -> list[str]:
    """Return the command for the C compiler.

    Raises:
        CannotBuildError: there is none, or Python's headers are missing.
    """
    if sys.platform != "linux":
        raise CannotBuildError("it needs Linux")
    command = variable("CC") or [next(filter(shutil.which, COMPILERS), "")]
    if not command[0]:
        raise CannotBuildError("there is no C compiler (Debian packages gcc and libc6-dev)")
    if not shutil.which(command[0]):
        raise CannotBuildError(f"CC names {command[0]}, which is not there")
    if not any((Path(folder) / "Python.h").exists() for folder in header_folders()):
        raise CannotBuildError("Python's headers are missing (Debian package python3-dev)")
    return command


def run(command: list[str], name: str) -> None:
    """Run a compiler.

    Raises:
        FailedError: it failed.
    """
    done = subprocess.run(command, capture_output=True, text=True, errors="replace", env={**os.environ, "LC_ALL": "C"}, check=False)
    output = done.stdout + done.stderr
    if done.returncode:
        lines = [line.strip() for line in output.splitlines() if line.strip()]
        # Prefer an error line of the C compiler, then one of Cython, then any line.
        causes = [line for pattern in (r".*\berror: ", r"\S+:\d+:\d+: ", "") for line in lines if re.match(pattern, line)]
        cause = causes[0] if causes else f"exit status {done.returncode}"
        raise FailedError(f"{name} failed: {cause}", output)
    sys.stderr.write(output)


def main() -> int:
    """Return 1 if compilation fails, and `UNAVAILABLE` if sanitizers are requested but unavailable."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("folder", nargs="?", type=Path, default=CORE, help="target folder; default: the source folder")
    parser.add_argument("--sanitize", action="store_true", help="build with AddressSanitizer and UBSan, for tests")
    parser.add_argument("--quick", action="store_true", help="do not optimize: builds faster, runs slower")
    arguments = parser.parse_args()
    arguments.folder.mkdir(parents=True, exist_ok=True)
    try:
        if arguments.sanitize:
            find_sanitizers()
        build(arguments.folder, SANITIZE if arguments.sanitize else QUICK if arguments.quick else FAST)
    except CannotBuildError as error:
        if arguments.sanitize:
            sys.stderr.write(f"Tests under sanitizers are left out: {error}\n")
            return UNAVAILABLE
        sys.stderr.write(f"HyperCache runs in Python alone, and slower: its core was not built: {error}\n")
        return 0
    except FailedError as error:
        sys.stderr.write(f"{error.output}\nHyperCache runs in Python alone, and slower: its core was not built: {error}\n")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
