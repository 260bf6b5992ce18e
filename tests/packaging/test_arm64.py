"""Scripts on a node for arm64, under QEMU. `make arm64` installs the tools.

Linux on arm64 gives a process addresses above 2^47, which LuaJIT cannot use. QEMU does so only with a negative guest base.
"""

import os
import shutil
import subprocess
import sys
from random import Random
from typing import TYPE_CHECKING, Final

import pytest

from hypercache.resp.replies import integer
from tests.conftest import PATIENCE_SECONDS, TESTS, NodeProcess
from tests.resp.exchange import EngineClient, SocketClient
from tests.scripting.random_calls import FAMILIES, differences, script

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

CHECKOUT: Final = TESTS.parent
ROOT: Final = CHECKOUT / ".venv" / "arm64"
# The guest's addresses range from 2^46 to 2^47 + 2^46, and the kernel hands them out from the top.
QEMU: Final = ("qemu-aarch64-static", "-B", f"-{2**46}", "-L", str(ROOT), "-E", f"PYTHONHOME={ROOT / 'usr'}")
PYTHON: Final = str(ROOT / "usr" / "bin" / "python")

pytestmark = [
    pytest.mark.process,
    pytest.mark.ecosystem,
    pytest.mark.skipif(
        not (ROOT / ".installed").exists() or not shutil.which(QEMU[0]),
        reason="QEMU or Python for arm64 is not installed: make arm64",
    ),
]


def build_core() -> Path:
    """Cross-compile the core, unless its sources are unchanged."""
    headers = [*(ROOT / "usr" / "include").glob("python3*"), ROOT / "usr" / "include"]
    variables = {
        "CC": "aarch64-linux-gnu-gcc",
        "CPPFLAGS": " ".join(f"-I{folder}" for folder in headers),
        "CFLAGS": "",
        "LDFLAGS": "",
    }
    subprocess.run(
        [sys.executable, CHECKOUT / "tools" / "build_core.py", "--quick", ROOT / "core"], env=os.environ | variables, check=True
    )
    return next((ROOT / "core").glob("_compiled*.so"))


@pytest.fixture
def client(tmp_path: Path) -> Iterator[SocketClient]:
    source = tmp_path / "source"
    for package in ("hypercache", "twisted"):
        shutil.copytree(CHECKOUT / package, source / package, ignore=shutil.ignore_patterns("*.so", "dropin.cache"))
    shutil.copy(build_core(), source / "hypercache" / "core" / "_compiled.so")
    variables = ("-E", f"PYTHONPATH={source}:{ROOT / 'packages'}", "-U", "PYTHONDONTWRITEBYTECODE")

    class EmulatedNode(NodeProcess):
        twistd = (*QEMU, *variables, PYTHON, str(ROOT / "packages" / "bin" / "twistd"))

    node = EmulatedNode(tmp_path / "node", "--resp", "0", "--listen", "0", "--admin", "off")
    try:
        client = SocketClient(node.wait_ready().resp_port)
        client.socket.settimeout(PATIENCE_SECONDS)
        yield client
        client.close()
    finally:
        node.kill()


def test_malloc_returns_addresses_above_2_to_the_47() -> None:
    program = "import ctypes; malloc = ctypes.CDLL(None).malloc; malloc.restype = ctypes.c_void_p; print(malloc(9), malloc(10**7))"
    small, large = map(int, subprocess.check_output([*QEMU, PYTHON, "-c", program]).split())
    assert min(small, large) > 2**47


def test_scripts_run_within_their_memory_limit(client: SocketClient) -> None:
    for count in (1, 2):
        assert client.run("EVAL", "return redis.call('incr', KEYS[1])", 1, "counter") == integer(count)
    assert b"not enough memory" in client.run("EVAL", "return #string.rep('x', 6.5e8)", 0)
    assert b" memory" in client.run("EVAL", "local s, t = ('x'):rep(1e6), {} for i = 1, 1000 do t[i] = s .. i end", 0)
    assert client.run("SCRIPT", "FLUSH") == b"+OK\r\n"

    library = "#!lua name=l\nlocal function f(n) local a, b, c return n > 0 and 1 + f(n - 1) or 0 end\n"
    assert (
        client.run("FUNCTION", "LOAD", library + "redis.register_function('f', function() return f(19990) end)") == b"$1\r\nl\r\n"
    )
    assert client.run("FCALL", "f", 0) == integer(19990)

    rng, native = Random(0), EngineClient()
    for family in FAMILIES.values():
        calls = [family(rng) for _ in range(100)]
        assert differences(calls, native.run("EVAL", script(calls), 0), client.run("EVAL", script(calls), 0)) == []
