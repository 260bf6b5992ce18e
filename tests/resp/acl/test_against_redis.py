"""ACL commands and permission checks, compared byte for byte with redis-server."""

from __future__ import annotations

import re
import time
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from hypercache.resp.parser import split_quoted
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
    """Normalize a reply: drop ages, IDs, versions and client info, and sort the per-command rules."""
    reply = re.sub(rb"([+-]@all) ([^\r)]*)", lambda match: match[1] + b" " + b" ".join(sorted(match[2].split())), reply)
    reply = re.sub(rb"(\r\nid\r\n):\d+", rb"\1", reply)
    reply = re.sub(rb"(\r\nversion\r\n)\$\d+\r\n[^\r]*", rb"\1", reply)
    reply = re.sub(rb"(age-seconds\r\n)\$\d+\r\n[^\r]*", rb"\1", reply)
    return re.sub(rb"(client-info\r\n)\$\d+\r\n[^\r]*", rb"\1", reply)


class Servers:
    """Redis and HyperCache, each with an operator and a second client."""

    def __init__(self, port: int) -> None:
        self.redis = {"a": SocketClient(port), "u": SocketClient(port)}
        door = Door(2)
        self.ours = dict(zip("au", door.clients, strict=True))
        self.clock = door.first
        for args in ("setuser default reset on nopass +@all ~* &*", "setuser operator on nopass +@all ~* &*"):
            self.both("a", [b"acl", *args.encode().split()])
        self.both("a", [b"auth", b"operator", b"x"])

    def both(self, who: str, args: list[bytes]) -> tuple[bytes, bytes]:
        self.clock.now_ms = int(time.time() * 1000)
        return shown(self.redis[who].run(*args)), shown(self.ours[who].run(*args))

    def close(self) -> None:
        operator = self.redis["a"]
        operator.run("acl", "setuser", "default", "reset", "on", "nopass", "+@all", "~*", "&*")
        operator.run("flushall")
        operator.run("acl", "deluser", "u", "ü", "operator")
        for client in self.redis.values():
            client.close()


@pytest.fixture
def servers(redis_port: int) -> Iterator[Servers]:
    servers = Servers(redis_port)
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
