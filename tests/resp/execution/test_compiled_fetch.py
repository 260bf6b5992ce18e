"""The compiled core answers the hits of HYPERCACHE.FETCH as Python does, and leaves everything else to it."""

import random

import pytest
from twisted.internet.task import Clock

from hypercache.resp.execution.fill_lease_issuer import FillLeaseIssuer
from tests.resp.exchange import EngineClient
from tests.resp.execution.test_engine_parity import PythonClient, everything_of


def with_leases(kind):
    class Client(kind):
        def connect(self):
            self.server.local.fill_leases = FillLeaseIssuer(Clock(), random.Random(1))
            super().connect()

    client = Client()
    for words in (
        ("SET", "forever", "v"),
        ("SET", "ttl", "v", "PX", 1000),
        ("SET", "large", "x" * 300_000),
        ("RPUSH", "list", "v"),
    ):
        client.run(*words)
    client.run("SET", "tagged", "v", "TAGS", 1, "tag")
    return client


OPTIONS = [
    *("100", "100 STALE 0", "100 stale 999", "100 STALE 1000", "100 BLOCK 5", "100 BLOCK 5 STALE 1", "100 STALE 1 BLOCK 0"),
    *("0", "-1", "x", "99999999999", "100 STALE", "100 STALE -1", "100 STALE x", "100 STALE 1 STALE 1", "100 OTHER 1", ""),
]


@pytest.mark.parametrize("resp", [2, 3])
@pytest.mark.parametrize("key", ["forever", "ttl", "large", "list", "tagged", "missing"])
def test_both_engines_give_the_same_replies_and_counters(key, resp):
    python, compiled = with_leases(PythonClient), with_leases(EngineClient)
    python.session.resp = compiled.session.resp = resp
    for options in OPTIONS:
        if key == "missing" and "BLOCK" in options:
            continue
        words = ["HYPERCACHE.FETCH", key, *options.split()]
        assert compiled.run(*words) == python.run(*words), options
        assert everything_of(compiled) == everything_of(python), options


@pytest.mark.parametrize("options", ["100", "100 STALE 999", "100 STALE 1 BLOCK 5"])
def test_a_hit_does_not_enter_python(options):
    client = with_leases(EngineClient)
    # The Python command refuses to run without it.
    client.server.local.fill_leases = None
    assert client.run("HYPERCACHE.FETCH", "ttl", *options.split()) == b"*3\r\n$3\r\nhit\r\n$1\r\nv\r\n$-1\r\n"
