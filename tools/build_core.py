#!/usr/bin/env python3
"""Builds `hypercache.core._compiled`, unless a build of the same sources and flags exists.

Cython must be installed. CC, CPPFLAGS, CFLAGS and LDFLAGS are honored. The generated C and the modules are cached in
`$XDG_CACHE_HOME/hypercache` or `~/.cache/hypercache`.
"""

from __future__ import annotations

import argparse
import contextlib
import fcntl
import hashlib
import importlib.metadata
import os
import platform
import re
import runpy
import shlex
import shutil
import subprocess
import sys
import sysconfig
import tempfile
import time
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

ROOT = Path(__file__).resolve().parents[1]
CORE = ROOT / "hypercache" / "core"
NAME = "_compiled"
COMPILERS = ("cc", "gcc", "clang")
CYTHON = [
    "-3",
    "--line-directives",
    "-X",
    "boundscheck=False,emit_code_comments=False",
    "--module-name",
    "hypercache.core._compiled",
]
# Cython creates little garbage, and runs almost twice as fast without the collector.
RUN_CYTHON = "import gc; gc.disable(); from Cython.Compiler.Main import setuptools_main; setuptools_main()"
# The set-up of the module runs once. It is one function of 300 KB, which is slow to optimize.
PRELUDE = """\
#ifdef __clang__
#define CYTHON_SMALL_CODE __attribute__((optnone))
#else
#define CYTHON_SMALL_CODE __attribute__((cold, optimize("O0")))
#endif
"""
# Signed chars and no fused multiply-add, so that results equal Python's on every processor.
ALWAYS = ["-shared", "-fPIC", "-fvisibility=hidden", "-fsigned-char", "-ffp-contract=off"]
# Signed overflow wraps, as in CPython's own build, so that overflow checks are not optimized away.
FAST = ["-O3", "-DNDEBUG", "-fwrapv"]
QUICK = ["-O0", "-fwrapv"]
# UBSan honors log_path only if it is linked statically. Reports need only line numbers; full debug information takes minutes more.
SANITIZE = ["-O1", "-g1", "-fno-omit-frame-pointer", "-fsanitize=address,undefined"]
SANITIZE += ["-static-libubsan", "-Wl,--exclude-libs,libubsan.a"]
UNAVAILABLE = os.EX_UNAVAILABLE
JOBS_MAX_COUNT = 16
"""Limits the compiler's processes, and so its memory."""
CACHE_MAX_BYTES = 256 << 20
"""Above this size, the cache drops the files that were used least recently."""
PROGRESS_SECONDS = 10.0

# The package cannot be imported before the core is built.
sources_mark: Callable[[], str] = runpy.run_path(str(CORE / "sources.py"))["sources_mark"]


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
    """Build the module into a folder.

    Args:
        folder: the target.
        own_flags: the optimization and sanitizer flags.

    Raises:
        CannotBuildError: the machine lacks a tool.
        FailedError: compilation failed.
    """
    module = folder / f"{NAME}{sysconfig.get_config_var('EXT_SUFFIX')}"
    given = [*own_flags, *flags()]
    mark = fingerprint(given)
    for known in (module, CORE / module.name):
        if known.exists() and mark.encode() in known.read_bytes():
            if known != module:
                shutil.copy(known, module)
            return
    # Remove the stale module first, so that a failed build cannot leave it in use.
    module.unlink(missing_ok=True)
    compile_into(module, given, mark)


def compile_into(module: Path, given: list[str], mark: str) -> None:
    """Compile the module, or take it from the cache, and move it into place atomically. Running nodes keep the old one."""
    compiler = find_compiler()
    tools = [cython_version(), run([*compiler, "--version"], compiler[0]), sys.version, module.name, platform.libc_ver()]
    with tempfile.TemporaryDirectory(prefix="hypercache-core-") as name:
        scratch = Path(name)
        built = scratch / module.name

        def compile_module(target: Path) -> None:
            say(f"Compiling the core with Cython and {compiler[0]}. This takes 1 to 2 minutes, once per change.")
            generated, main = scratch / f"{NAME}.c", scratch / "main.c"
            cached(generated, [sources_mark(), CYTHON, cython_version()], generate_c)
            marked = f'static const char hypercache_core_mark[] __attribute__((used)) = "{mark}";'
            main.write_text(f'{PRELUDE}#include "{generated.name}"\n{marked}\n')
            command = [*compiler, *parallel_flags(compiler, given), *given, str(main), "-o", str(target), *variable("LDFLAGS")]
            run(command, compiler[0], step="step 2 of 2, compiling C")

        # A home directory may be shared by machines with different processors.
        if any(flag.endswith("=native") for flag in given):
            compile_module(built)
        else:
            cached(built, [mark, tools], compile_module)
        copy_atomically(built, module)


def generate_c(target: Path) -> None:
    """Translate the sources. The result has only relative paths, so that other checkouts can use it."""
    source = CORE.relative_to(ROOT) / f"{NAME}.pyx"
    run(
        [sys.executable, "-P", "-c", RUN_CYTHON, *CYTHON, str(source), "-o", str(target)],
        "Cython",
        step="step 1 of 2, generating C",
        cwd=ROOT,
    )


def cython_version() -> str:
    """Return the version of Cython; empty if it is not installed."""
    try:
        return importlib.metadata.version("Cython")
    except importlib.metadata.PackageNotFoundError:
        return ""


def parallel_flags(compiler: list[str], given: list[str]) -> list[str]:
    """Return the flags that make GCC generate the code of one file on all cores; none if the compiler refuses them."""
    jobs = min(len(os.sched_getaffinity(0)), JOBS_MAX_COUNT)
    # GCC starts its jobs with make.
    if jobs == 1 or not shutil.which("make"):
        return []
    try:
        compile_nothing(compiler, [f"-flto={jobs}", *given])
    except FailedError:
        return []
    return [f"-flto={jobs}"]


def compile_nothing(compiler: list[str], given: list[str]) -> None:
    """Compile and link an almost empty file with some flags.

    Raises:
        FailedError: that failed.
    """
    with tempfile.TemporaryDirectory(prefix="hypercache-core-") as scratch:
        source = Path(scratch) / "empty.c"
        source.write_text("int nothing;\n")
        run([*compiler, *given, str(source), "-o", str(source.with_suffix(".so"))], compiler[0])


def cached(target: Path, inputs: object, create: Callable[[Path], None]) -> None:
    """Copy a file from the cache, or create it and add it to the cache. A cache that cannot be used is ignored."""
    key = hashlib.sha256(repr(inputs).encode()).hexdigest()[:32]
    with locked_cache(f"{key[:2]}{target.suffix}.lock") as cache:
        entry = None if cache is None else cache / f"{key}{target.suffix}"
        if entry is not None:
            with contextlib.suppress(OSError):
                shutil.copy(entry, target)
                os.utime(entry)
                return
        create(target)
        if entry is not None:
            with contextlib.suppress(OSError):
                copy_atomically(target, entry)
                trim(entry.parent)


@contextlib.contextmanager
def locked_cache(lock: str) -> Iterator[Path | None]:
    """Yield the cache's folder, or None if it is not writable. A build that needs the same file waits for the lock."""
    with contextlib.ExitStack() as stack:
        given, folder = os.environ.get("XDG_CACHE_HOME", ""), None
        # RuntimeError means that the user has no home directory.
        with contextlib.suppress(OSError, RuntimeError):
            wanted = (Path(given) if Path(given).is_absolute() else Path.home() / ".cache") / "hypercache"
            wanted.mkdir(mode=0o700, parents=True, exist_ok=True)
            fcntl.flock(stack.enter_context((wanted / lock).open("w")), fcntl.LOCK_EX)
            folder = wanted
        yield folder


def trim(cache: Path) -> None:
    """Limit the cache to `CACHE_MAX_BYTES`."""
    size = 0
    for path in sorted(cache.iterdir(), key=lambda path: path.stat().st_mtime, reverse=True):
        size += path.stat().st_size
        if size > CACHE_MAX_BYTES and path.suffix != ".lock":
            path.unlink()


def copy_atomically(source: Path, target: Path) -> None:
    """Copy a file, so that the target is complete or unchanged even after a power failure."""
    partial = target.with_name(f".{NAME}.{os.getpid()}")
    try:
        shutil.copy(source, partial)
        with partial.open("rb") as copied:
            os.fsync(copied.fileno())
        partial.replace(target)
    finally:
        partial.unlink(missing_ok=True)


def fingerprint(given: list[str]) -> str:
    """Return a string that identifies a build by its sources and flags."""
    made = [CYTHON, PRELUDE, variable("CC"), given, variable("LDFLAGS")]
    return f"{sources_mark()}{hashlib.sha256(repr(made).encode()).hexdigest()}"


def flags() -> list[str]:
    """Return the fixed compiler flags and those from the environment."""
    headers = [f"-I{folder}" for folder in header_folders()]
    # The user's include paths come first: cross-compiling needs the target's Python headers.
    return [*ALWAYS, *variable("CPPFLAGS"), *headers, *variable("CFLAGS")]


def header_folders() -> list[str]:
    """Return the directories of Python's headers."""
    return sorted({sysconfig.get_path("include"), sysconfig.get_path("platinclude")})


def find_sanitizers() -> None:
    """Check that the C compiler supports the sanitizer flags.

    Raises:
        CannotBuildError: it does not, or there is no compiler.
    """
    compiler = find_compiler()
    try:
        compile_nothing(compiler, [*ALWAYS, *SANITIZE])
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
        CannotBuildError: there is none, or headers are missing. The message names what to install.
    """
    if sys.platform != "linux":
        raise CannotBuildError("it needs Linux")
    command = variable("CC") or [next(filter(shutil.which, COMPILERS), "")]
    if command[0] and not shutil.which(command[0]):
        raise CannotBuildError(f"install {command[0]}, which CC names")
    missing = {}
    if not command[0]:
        missing["a C compiler"] = "gcc libc6-dev"
    elif not has_c_headers(command):
        missing["the headers of the C library"] = "libc6-dev"
    if not any((Path(folder) / "Python.h").exists() for folder in header_folders()):
        missing["Python's headers"] = f"python{sysconfig.get_python_version()}-dev"
    if missing:
        raise CannotBuildError(f"install {' and '.join(missing)} (Debian: apt install {' '.join(missing.values())})")
    return command


def has_c_headers(compiler: list[str]) -> bool:
    """Return False if the compiler lacks the headers of the C library. The build reports any other failure."""
    try:
        run([*compiler, *flags(), "-E", "-include", "stdlib.h", "-x", "c", os.devnull], compiler[0])
    except FailedError as error:
        return "stdlib.h" not in str(error)
    return True


def run(command: list[str], name: str, *, step: str = "", cwd: Path | None = None) -> str:
    """Run a compiler, and return its output. With ``step``, show the progress and any warnings.

    Raises:
        FailedError: it failed.
    """
    began, output = time.monotonic(), None
    env = {**os.environ, "LC_ALL": "C"}
    with subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, cwd=cwd, env=env, text=True, errors="replace"
    ) as done:
        while output is None:
            try:
                output, _ = done.communicate(timeout=PROGRESS_SECONDS if step else None)
            except subprocess.TimeoutExpired:
                say(f"  {step}: {time.monotonic() - began:.0f} s")
    if done.returncode:
        lines = [line.strip() for line in output.splitlines() if line.strip()]
        # Prefer an error line of the C compiler, then one of Cython, then any line.
        causes = [line for pattern in (r".*\berror: ", r"\S+:\d+:\d+: ", "") for line in lines if re.match(pattern, line)]
        cause = causes[0] if causes else f"exit status {done.returncode}"
        raise FailedError(f"{name} failed: {cause}", output)
    if step:
        sys.stderr.write(output)
    return output


def say(line: str) -> None:
    """Print a line at once, also into a pipe."""
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


def main() -> int:
    """Return 1 if the build fails, and `UNAVAILABLE` if sanitizers are requested but unavailable."""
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
        sys.stderr.write(f"HyperCache cannot build its compiled core: {error}\n")
        return 1
    except FailedError as error:
        sys.stderr.write(f"{error.output}\nHyperCache cannot build its compiled core: {error}\n")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
