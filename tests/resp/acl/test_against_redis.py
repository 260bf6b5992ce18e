"""ACL commands and permission checks, compared byte for byte with Redis 8.

The comparison with Redis 7.0, which is always installed, leaves out what Redis 7.2 changed.
"""

import re
import time
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from hypercache.resp.parser import split_quoted
from tests.conftest import newer_server, redis_server
from tests.resp.client_port import Door
from tests.resp.exchange import SocketClient

if TYPE_CHECKING:
    from collections.abc import Iterator

WORDS = """
on off >a >b <a nopass resetpass #z <never sanitize-payload skip-sanitize-payload reset clearselectors bogus
allkeys ~* ~k ~k:* %R~k %W~k %RW~k %wr~k %X~k ~ resetkeys allchannels &* &c &c* resetchannels
+@all allcommands nocommands -@all +get -get +GET +@nothing +@read -@write +@READ +nothing -nothing
+client +client|id -client|kill +client|none -client|none +select|0 -select|0 +select| +config|get|x +get|a|b
( ) () (+get) (bogus) (on) (+get
"""
RULES = [*WORDS.split(), f"#{'0' * 64}", f"!{'0' * 64}", "( +get ~k )", "(&* &x)"]

TALKS = dict(re.findall(r"^# (.*)\n((?:.+\n)+)", (Path(__file__).parent / "transcripts.txt").read_text(), re.MULTILINE))
"""Transcripts sent to both servers by an operator and, after `u:`, a second client."""


def lines_of(talk: str) -> Iterator[tuple[str, list[bytes]]]:
    for line in talk.splitlines():
        who, colon, words = line.partition("u: ")
        args = split_quoted((words if colon and not who else line).encode())
        assert args, line
        yield "u" if colon and not who else "a", args


def shown(reply: bytes) -> bytes:
    """Normalize a reply: drop times, IDs, versions, client info, and what Redis 8 added."""
    reply = reply.partition(b"modules\r\n")[0].replace(b", with args beginning with: \r", b"\r").replace(b"Prints", b"Print")
    reply = reply.replace(b"*22\r\n$8\r\nkeyspace", b"*21\r\n$8\r\nkeyspace").replace(b"$5\r\narray\r\n", b"")
    reply = re.sub(rb"(\r\n(?:id|entry-id|timestamp-[a-z-]+)\r\n):\d+", rb"\1", reply)
    return re.sub(rb"(\r\n(?:version|age-seconds|client-info)\r\n)\$\d+\r\n[^\r]*", rb"\1", reply)


CHANGED_IN_7_2 = (
    (rb"[*$]\d+\r\n", b""),
    (rb"([+-]@all) [^\r)(]*[^\r)( ]", rb"\1"),
    (rb"(?<!-)sanitize-payload( |\r\n)", b""),
    (rb"(entry-id|timestamp-[a-z-]+)\r\n\r\n", b""),
    (rb"(The user executing the script|ACL failure in script:).*?(?= script: |\r)", b"denied"),
    (rb"([Tt]his user|User \S+) has no", b"No"),
    (rb"one of the (key|channel)s used as arguments", rb"a \1"),
)


def common(reply: bytes) -> bytes:
    """Reduce a normalized reply to what Redis 7.0 and later versions have in common."""
    for pattern, replacement in CHANGED_IN_7_2:
        reply = re.sub(pattern, replacement, reply)
    return reply


class Servers:
    """Redis and HyperCache, each with an operator and a second client."""

    def __init__(self, port: int, *, is_exact: bool) -> None:
        self._is_exact = is_exact
        self.redis = {"a": SocketClient(port), "u": SocketClient(port)}
        door = Door(2)
        self.ours = dict(zip("au", door.clients, strict=True))
        self.clock = door.first
        for args in ("setuser default reset on nopass +@all ~* &*", "setuser operator on nopass +@all ~* &*"):
            self.both("a", [b"acl", *args.encode().split()])
        self.both("a", [b"auth", b"operator", b"x"])

    def both(self, who: str, args: list[bytes]) -> tuple[bytes, bytes]:
        self.clock.now_ms = int(time.time() * 1000)
        theirs, ours = shown(self.redis[who].run(*args)), shown(self.ours[who].run(*args))
        return (theirs, ours) if self._is_exact else (common(theirs), common(ours))

    def close(self) -> None:
        operator = self.redis["a"]
        operator.run("acl", "setuser", "default", "reset", "on", "nopass", "+@all", "~*", "&*")
        operator.run("flushall")
        operator.run("acl", "deluser", "u", "ü", "operator")
        for client in self.redis.values():
            client.close()


@pytest.fixture(scope="module")
def redis8_port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    with redis_server(newer_server("Redis"), tmp_path_factory.mktemp("redis")) as port:
        yield port


@pytest.fixture(params=["redis_port", "redis8_port"])
def servers(request: pytest.FixtureRequest) -> Iterator[Servers]:
    servers = Servers(request.getfixturevalue(request.param), is_exact=request.param == "redis8_port")
    yield servers
    servers.close()


@pytest.mark.parametrize("talk", TALKS)
def test_acl_transcripts_match_redis(servers: Servers, talk: str) -> None:
    differences = []
    for who, args in lines_of(TALKS[talk]):
        expected, got = servers.both(who, args)
        if expected != got:
            differences.append(f"{who}: {args}: {got!r} is not {expected!r}")
    assert not differences, "\n".join(differences)
    assert not servers.clock.failures


@pytest.mark.parametrize("before", ["", "on +@all ~* &*", ">a +get ~k (+set)"])
def test_rule_validation_matches_redis(servers: Servers, before: str) -> None:
    differences = []
    for rule in RULES:
        for args in (["setuser", "u", "reset", *before.split()], ["setuser", "u", rule], ["getuser", "u"]):
            expected, got = servers.both("a", [b"acl", *(each.encode() for each in args)])
            if expected != got:
                differences.append(f"{rule}: {got!r} is not {expected!r}")
    assert not differences, "\n".join(differences)
