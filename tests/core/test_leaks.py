"""Commands leak neither Python objects nor malloc memory."""

import ctypes
import gc
import sys

import pytest

from hypercache.store.defragmenter import slab_usage
from tests.isolation import check_in_new_process
from tests.resp.data_commands import COMMANDS
from tests.resp.exchange import EngineClient, request
from tests.resp.families import FAMILIES, LATER
from tests.resp.sequences import CATCHING

_LIBC = ctypes.CDLL(None)
pytestmark = [
    pytest.mark.trial,
    pytest.mark.skipif(not hasattr(_LIBC, "mallinfo2"), reason="needs glibc 2.33"),
]

PASSES_MAX_COUNT = 12
NOISE_BLOCKS_COUNT = 8
NOISE_BYTES = 128
SCRIPT_ARGUMENTS_MAX_COUNT = 30
_MEMBERS = [b"member%d" % number for number in range(140)]
_PAIRS = [each for member in _MEMBERS for each in (b"1.5", member)]
ENLARGE = {
    b"+hash\r\n": request("HSET", "K", *reversed(_PAIRS)),
    b"+list\r\n": request("RPUSH", "K", *_MEMBERS),
    b"+set\r\n": request("SADD", "K", *_MEMBERS),
    b"+zset\r\n": request("ZADD", "K", *_PAIRS),
}
"""The request that converts K to its large encoding, by TYPE reply."""


class MallocInfo(ctypes.Structure):
    """``struct mallinfo2``; the fields that are not read are arrays."""

    _fields_ = (
        ("a", ctypes.c_size_t * 4),
        ("hblkhd", ctypes.c_size_t),
        ("b", ctypes.c_size_t * 2),
        ("uordblks", ctypes.c_size_t),
        ("c", ctypes.c_size_t * 2),
    )


def allocated() -> tuple[int, int]:
    """Return the number of Python's allocations, and the bytes in use from malloc and from the core's allocator."""
    sys._clear_type_cache()
    gc.collect()
    _LIBC.mallinfo2.restype = MallocInfo
    info = _LIBC.mallinfo2()
    return sys.getallocatedblocks(), info.uordblks + info.hblkhd + slab_usage().allocated


def pipelines_of(name: str) -> list[bytes]:
    """Return each request of a family in each state, small and large: alone, in a transaction and in a script."""
    if name == "others":
        return [b"".join(request(*args) for args in COMMANDS)]
    family = {**FAMILIES, **LATER}[name]
    client = EngineClient()
    setups = []
    for state in family.states:
        setup = request("FLUSHALL") + b"".join(request(*args) for args in family.preparations(state))
        client.raw(setup)
        setups += {setup, setup + ENLARGE.get(client.run("TYPE", "K"), b"")}
    return [setup + variants_of(args) for setup in setups for args in family.requests()]


def variants_of(args: list[bytes]) -> bytes:
    # With many arguments Lua resizes its stack in cycles that last longer than this test.
    scripted = request("EVAL", CATCHING, 1, "K", *args) if len(args) < SCRIPT_ARGUMENTS_MAX_COUNT else b""
    return request(*args) + request("MULTI") + request(*args) + request("EXEC") + scripted


def check_for_leaks(name: str) -> None:
    """Repeat the pipelines of a family until one pass shows no growth; fail if none does."""
    client, pipelines = EngineClient(), pipelines_of(name)
    # The slow log would fill at random.
    client.server.monitor.slow.threshold = -1
    growth = []
    before = allocated()
    # Caches and counters grow during the first passes, but a leak grows in every pass.
    for _ in range(PASSES_MAX_COUNT):
        for pipeline in pipelines:
            client.raw(pipeline)
        client.run("FLUSHALL")
        client.run("EVAL", "collectgarbage()", 0)
        for store in client.keyspace.all_stores():
            store.release_all()
        assert not client.failures
        after = allocated()
        growth.append((after[0] - before[0], after[1] - before[1]))
        if growth[-1][0] <= NOISE_BLOCKS_COUNT and growth[-1][1] <= NOISE_BYTES:
            return
        before = after
    pytest.fail(f"each pass left Python allocations or bytes from malloc behind: {growth}")


@pytest.mark.parametrize("name", [*FAMILIES, *LATER, "others"])
def test_repeating_the_same_commands_allocates_nothing_more(name: str) -> None:
    # glibc counts the free chunks in its thread cache as in use.
    check_in_new_process(check_for_leaks, name, GLIBC_TUNABLES="glibc.malloc.tcache_count=0")
