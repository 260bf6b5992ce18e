#!/usr/bin/env python3
"""Builds `hypercache.core._compiled`; nothing happens where it stands there already, of these sources.

A folder gets either the module or `not_built.txt`, which says in one line why there is none. Cython has to be installed. CC,
CPPFLAGS, CFLAGS and LDFLAGS are heeded as everywhere.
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
# Characters are signed, and products are rounded before they are added, on every processor: as Python has it.
ALWAYS = ["-shared", "-fPIC", "-fvisibility=hidden", "-fsigned-char", "-ffp-contract=off"]
# Numbers wrap around, as in Python itself: a check for overflow is never optimised away.
FAST = ["-O3", "-DNDEBUG", "-fwrapv"]
QUICK = ["-O0", "-fwrapv"]
# With a library of its own, the second sanitizer writes its reports where it is told to.
WATCHFUL = ["-O1", "-g", "-fno-omit-frame-pointer", "-fsanitize=address,undefined"]
WATCHFUL += ["-static-libubsan", "-Wl,--exclude-libs,libubsan.a"]
LEFT_OUT = os.EX_UNAVAILABLE


class CannotBuildError(Exception):
    """This machine lacks what it takes."""


class FailedError(Exception):
    """The sources do not compile here.

    Args:
        reason: one line.
        output: all that the compiler said.
    """

    def __init__(self, reason: str, output: str) -> None:
        super().__init__(reason)
        self.output = output


def build(folder: Path, own_flags: list[str]) -> None:
    """Put the module into a folder, or the reason why there is none.

    Args:
        folder: where it goes.
        own_flags: how the C compiler optimises and checks.

    Raises:
        CannotBuildError: this machine lacks what it takes.
        FailedError: it does not compile.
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
            # What is there is of other sources: nobody is to run it by mistake.
            module.unlink(missing_ok=True)
            compile_into(module, given, mark)
    except (CannotBuildError, FailedError) as error:
        note.write_text(f"{error}\n")
        raise
    note.unlink(missing_ok=True)


def compile_into(module: Path, given: list[str], mark: str) -> None:
    """Make the module; it appears once it is whole, and nodes that run an older one keep that."""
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
    """Return what tells one build from another: of which sources it is, and how it was made."""
    made = [CYTHON, variable("CC"), given, variable("LDFLAGS")]
    return f"{sources_mark()}{hashlib.sha256(repr(made).encode()).hexdigest()}"


def sources_mark() -> str:
    """Return what every module of these sources holds."""
    digest = hashlib.sha256()
    for path in sorted(CORE.rglob("*")):
        if path.suffix in SOURCES and path.name != f"{NAME}.c":
            digest.update(f"\0{path.relative_to(CORE)}\0".encode() + path.read_bytes())
    return f"hypercache-core:{digest.hexdigest()}:"


def flags() -> list[str]:
    """Return what the C compiler is given in any case, and what the user has it given."""
    headers = [f"-I{folder}" for folder in header_folders()]
    # The user's headers come first: for another processor, Python's are others than here.
    return [*ALWAYS, *variable("CPPFLAGS"), *headers, f"-I{CORE}", *variable("CFLAGS")]


def header_folders() -> list[str]:
    """Return where Python's headers should be."""
    return sorted({sysconfig.get_path("include"), sysconfig.get_path("platinclude")})


def find_sanitizers() -> None:
    """See that the C compiler has what `WATCHFUL` asks for.

    Raises:
        CannotBuildError: it has not, or cannot build any core.
    """
    compiler = find_compiler()
    with tempfile.TemporaryDirectory(prefix="hypercache-core-") as scratch:
        source = Path(scratch) / "empty.c"
        source.write_text("int nothing;\n")
        try:
            run([*compiler, *ALWAYS, *WATCHFUL, str(source), "-o", str(source.with_suffix(".so"))], compiler[0])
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
        # Of the C compiler, then of Cython, then of whatever else was run.
        causes = [line for pattern in (r".*\berror: ", r"\S+:\d+:\d+: ", "") for line in lines if re.match(pattern, line)]
        cause = causes[0] if causes else f"exit status {done.returncode}"
        raise FailedError(f"{name} failed: {cause}", output)
    sys.stderr.write(output)


def main() -> int:
    """Return 1 where the sources do not compile, `LEFT_OUT` where the machine lacks what tests with sanitizers take."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("folder", nargs="?", type=Path, default=CORE, help="where the module goes; default: beside its sources")
    parser.add_argument("--sanitize", action="store_true", help="have it watch its memory and its arithmetic, for tests")
    parser.add_argument("--quick", action="store_true", help="do not optimize: builds faster, runs slower")
    arguments = parser.parse_args()
    arguments.folder.mkdir(parents=True, exist_ok=True)
    try:
        if arguments.sanitize:
            find_sanitizers()
        build(arguments.folder, WATCHFUL if arguments.sanitize else QUICK if arguments.quick else FAST)
    except CannotBuildError as error:
        if arguments.sanitize:
            sys.stderr.write(f"Tests under sanitizers are left out: {error}\n")
            return LEFT_OUT
        sys.stderr.write(f"HyperCache runs in Python alone, and slower: its core was not built: {error}\n")
        return 0
    except FailedError as error:
        sys.stderr.write(f"{error.output}\nHyperCache runs in Python alone, and slower: its core was not built: {error}\n")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
