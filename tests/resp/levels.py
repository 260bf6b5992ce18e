"""Every command on data, run alone, in MULTI and in a script, for comparisons between kinds of stores."""

import random
from collections import defaultdict
from functools import cache
from typing import TYPE_CHECKING, Final, Protocol

import msgspec

from hypercache.resp import built_in_commands
from hypercache.resp.placement import key_positions
from hypercache.resp.reply_scanner import elements
from tests.resp.data_commands import COMMANDS, STATES, words
from tests.resp.exchange import EngineClient
from tests.resp.families import FAMILIES, LATER
from tests.resp.families.family import Family

if TYPE_CHECKING:
    from collections.abc import Iterator

MODES: Final = ("alone", "multi", "script")
KEYS: Final = (b"K", b"L", b"M", b"N", b"d", b"nokey")
TABLE: Final = built_in_commands()
SCRIPT: Final = "return redis.pcall(unpack(ARGV))"
RANDOM: Final = frozenset(("spop", "srandmember", "hrandfield", "zrandmember", "randomkey"))
UNORDERED: Final = frozenset(("keys", "scan", *(name.decode() for family in FAMILIES.values() for name in family.unordered)))

_MORE: Final = Family(
    states={"mixed": "set K 1 ex 99|rpush L a b|zadd M 1 a|pfadd N a"},
    templates=(
        "lolwut version 1|memory usage K|object <freq idletime refcount> K|randomkey|swapdb 0 1|dump L|pfdebug encoding N",
        "delifeq K <1 x>|lmovem L <L d K> left <left right> <count exactly> <2 3> <obo bulk>",
        "blmove L d left right 1|brpoplpush L d 1|<blpop brpop> L 1|blmpop 1 1 L left|<bzpopmin bzpopmax> M 1|bzmpop 1 1 M min",
    ),
    reads=(),
)


class Client(Protocol):
    def run(self, *args: bytes | str | int) -> bytes: ...


class Case(msgspec.Struct, frozen=True):
    """A command, and the commands that prepare its keys."""

    name: str
    preparations: list[list[bytes]]
    request: list[bytes]

    def __str__(self) -> str:
        return " | ".join(b" ".join(each).decode(errors="replace")[:80] for each in (*self.preparations, self.request))


@cache
def all_cases() -> dict[str, list[Case]]:
    """Return the cases of each command."""
    source = EngineClient(table=TABLE)
    source.run("rpush", "K", "a", "b")
    restore = [b"restore", b"d", b"99000", source.run("dump", "K").split(b"\r\n", 1)[1][:-2]]
    tables = [(list(STATES.values()), [*COMMANDS, restore])]
    for family in (*FAMILIES.values(), *LATER.values(), _MORE):
        tables.append(([family.preparations(state) for state in family.states], [*family.requests(), *map(words, family.reads)]))
    cases = defaultdict(list)
    for states, requests in tables:
        for request in requests:
            entry = TABLE.resolve(request)
            if entry is not None and not entry.touches_session and entry.accepts(len(request)) and not _grows_much(request):
                cases[entry.name] += [Case(entry.name, state, request) for state in states]
    return cases


def _grows_much(request: list[bytes]) -> bool:
    """Return True if an offset may exceed the limit on values in a store of level raft."""
    by_offset = request[0] in (b"setbit", b"getbit", b"setrange", b"bitfield", b"bitfield_ro")
    return by_offset and any(each.isdigit() and int(each) > 10**6 for each in request)


def sample(rng: random.Random, count: int) -> Iterator[Case]:
    """Yield up to ``count`` cases of each command. The first one succeeds and finds data, if any does."""
    reference = EngineClient(table=TABLE)
    for cases in all_cases().values():
        shuffled = rng.sample(cases, min(len(cases), max(count, 50)))

        def finds_data(case: Case) -> bool:
            prepare(reference, case)
            return not reference.run(*case.request).startswith((b"-", b":0", b":-", b"*0", b"*-", b"$-", b"$0", b"+none"))

        yield next(filter(finds_data, shuffled), shuffled[0])
        yield from shuffled[1:count]


def is_refused(case: Case, mode: str, level: str, *, sharded: bool = False) -> bool:
    """Return True if the manual says that a store does not run a case: it uses other stores, unnamed keys or the whole store."""
    entry = TABLE.resolve(case.request)
    assert entry is not None
    options = [each.lower() for each in case.request[2:]]
    if case.name in ("move", "swapdb") or (case.name == "copy" and b"db" in options):
        return True
    if entry.reaches is not None and entry.reaches(case.request):
        return True
    if level == "raft" and not sharded:
        return entry.everywhere and mode == ("script" if entry.flushes else "multi")
    return entry.everywhere and mode != "alone"


def tagged(request: list[bytes], tag: bytes) -> list[bytes]:
    return [tag + each if each in KEYS else each for each in request]


def prepare(client: Client, case: Case, tag: bytes = b"") -> None:
    client.run("del", *tagged(list(KEYS), tag))
    for request in case.preparations:
        client.run(*tagged(request, tag))


def outcome(client: Client, case: Case, mode: str, tag: bytes = b"") -> list[bytes]:
    """Run a prepared case. Return the reply, then the value and deadline of the keys that it names."""
    request = tagged(case.request, tag)
    if mode == "multi":
        client.run("multi")
        client.run(*request)
        reply = client.run("exec").removeprefix(b"*1\r\n")
    elif mode == "script":
        entry = TABLE.resolve(request)
        assert entry is not None
        keys = [request[at] for at in key_positions(entry, request)]
        reply = client.run("eval", SCRIPT, len(keys), *keys, *request)
    else:
        reply = client.run(*request)
    if reply.startswith(b"-"):
        return [reply]
    if case.name in RANDOM:
        return [b"%d" % len(elements(reply)) if reply.startswith(b"*") else reply[:1]]
    if case.name in UNORDERED:
        reply = b" ".join(sorted(reply.split()))
    named = tagged([key for key in KEYS if key == b"K" or key in case.request], tag)
    return [reply, *(client.run(name, key) for key in named for name in ("dump", "pexpiretime"))]
