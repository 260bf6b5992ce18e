"""Fuzzing: no input causes a memory error in the compiled core, or a reply that differs from Python's."""

import base64
import fcntl
import os
import random
import re
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from hypercache.wire import SCHEMA, Extension
from hypercache.wire.extension import encode_extended
from tests.conftest import program
from tests.net.peers.test_fast_path import command
from tests.plugins.conftest import ROOT
from tests.raft_driver.test_links_fast_path import APPEND
from tests.replication.stream.test_change_receiver import record, run
from tests.resp import exchange
from tests.resp.data_commands import COMMANDS
from tests.resp.execution.test_engine_parity import FAULTS, ODD

SECONDS = 20
LONG_SECONDS = 300
INPUT_MAX_BYTES = {"requests": 4096, "pipelines": 500, "tables": 1000, "messages": 500, "links": 600, "tls": 150, "rdb_files": 600}
REPORT_MAX_BYTES = 4000
TIMEOUT_SECONDS = 300
"""The timeout per input, with headroom for a loaded machine."""
FLAGS = "-O1 -g1 -fsanitize=fuzzer-no-link,address"

pytestmark = pytest.mark.ecosystem


@pytest.fixture(scope="module")
def fuzzed() -> Path:
    """Build the core with libFuzzer instrumentation and return the module's path."""
    program("clang", "clang")
    folder = ROOT / "build" / "fuzzed"
    command = [sys.executable, str(ROOT / "tools" / "build_core.py"), str(folder)]
    folder.mkdir(parents=True, exist_ok=True)
    # Other workers wait for this build instead of repeating it.
    with (folder / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        subprocess.run(command, env={**os.environ, "CC": "clang", "CFLAGS": FLAGS}, check=True, capture_output=True)
    return next(folder.glob("_compiled*.so"))


def seeds(target: str) -> list[bytes]:
    """Return the seed corpus."""
    if target == "requests":
        whole = b"".join(exchange.request(*words) for words in COMMANDS[::7])
        return [
            b"\1\0" + each
            for each in (*(exchange.request(*words) for words in COMMANDS[::5]), *ODD, *FAULTS, whole[: INPUT_MAX_BYTES[target]])
        ]
    if target == "rdb_files":
        strings = [b"\0\1k\xc1\1\2", b"\xfc" + 8 * b"\1" + b"\xf8\5\0\1k\1v", b"\0\1k\xc3\5\x0a\0a\xe0\0\0"]
        return [b"\0" + each + b"\xff" for each in (*strings, *(bytes([code]) + b"\1k\1\1a\1b" for code in range(29)))]
    if target == "messages":
        return [bytes([cls.TYPE]) + head + bytes(60) for cls in SCHEMA for head in (b"", b"\1")]
    if target == "links":
        frames = [encode_extended(APPEND, Extension(1)), run(2, record(b"a", 1)), command(3, "SET", "a", 1)]
        return [bytes([end, 20]) + 2 * (bytes([each[5], len(each) - 14]) + each[14:]) for end, each in enumerate(frames)]
    rng = random.Random(1)
    return [rng.randbytes(size) for size in (10, 100, INPUT_MAX_BYTES[target]) for _ in range(10)]


@pytest.mark.parametrize("target", INPUT_MAX_BYTES)
def test_fuzzing_finds_no_errors_in_the_core(
    target: str, fuzzed: Path, tmp_path: Path, seed: int, request: pytest.FixtureRequest
) -> None:
    spec = find_spec("atheris")
    if spec is None or spec.origin is None:
        pytest.skip("atheris is not installed (make fuzzer)")
    preloaded = Path(spec.origin).parents[1] / "asan_with_fuzzer.so"
    corpus = tmp_path / "corpus"
    corpus.mkdir()
    for number, data in enumerate(seeds(target)):
        (corpus / str(number)).write_bytes(data)
    options = [
        f"-max_total_time={LONG_SECONDS if request.config.getoption('--long') else SECONDS}",
        f"-max_len={INPUT_MAX_BYTES[target]}",
        f"-seed={seed % (1 << 31) or 1}",
        f"-timeout={TIMEOUT_SECONDS}",
    ]
    done = subprocess.run(
        [
            # Start through a shell. A direct child would inherit this process's peak RSS, which libFuzzer counts.
            "sh",
            "-c",
            'LD_PRELOAD="$0" "$@"; exit $?',
            str(preloaded),
            sys.executable,
            str(Path(__file__).with_name("core.py")),
            target,
            str(fuzzed),
            *options,
            f"-artifact_prefix={tmp_path}/",
            str(corpus),
        ],
        env={
            **os.environ,
            "ASAN_OPTIONS": "detect_leaks=0",
            "PYTHONPATH": os.pathsep.join([str(ROOT), *sys.path]),
        },
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        check=False,
    )
    output = done.stdout.decode(errors="replace")
    report = re.search("Uncaught Python exception|ERROR: ", output)
    print(output[report.start() :][:REPORT_MAX_BYTES] if report is not None else output[-REPORT_MAX_BYTES:])
    found = [base64.b64encode(path.read_bytes()).decode() for path in tmp_path.iterdir() if path.is_file()]
    assert done.returncode == 0, f"with the input {found}"
