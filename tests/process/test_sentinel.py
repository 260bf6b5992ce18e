"""redis-py finds and follows the primary of real nodes through Sentinel, with passwords and TLS."""

import contextlib

import pytest
import redis

from tests.certificates import TestAuthority
from tests.conftest import wait_until
from tests.harness.processes import member_key

pytestmark = [pytest.mark.process, pytest.mark.trial]


def test_a_client_follows_a_failover_with_tls_and_a_separate_sentinel_user(start_node, tmp_path):
    files = TestAuthority(tmp_path).node(1)
    settings = ["resp.password=secret", "resp.sentinel_names=app", "resp.advertise=localhost", "cluster.sharding=off"]
    settings += member_key(tmp_path)
    settings += [f"resp_tls.certificate={files.certificate}", f"resp_tls.key={files.key}"]
    options = [part for each in settings for part in ("--set", each)]
    first = start_node(*options)
    ports = [node.resp_port for node in (first, *(start_node(*options, "--join", first.cluster) for _ in range(2)))]
    tls = {"ssl": True, "ssl_ca_certs": str(files.ca), "socket_timeout": 60}
    with contextlib.ExitStack() as stack:
        admin = stack.enter_context(redis.Redis("localhost", ports[0], password="secret", **tls))
        admin.execute_command("ACL", "SETUSER", "finder", "on", ">other", "+@connection", "+subscribe", "&+*")
        finder = {"username": "finder", "password": "other", **tls}
        sentinel = redis.Sentinel([("localhost", port) for port in ports], 2, finder, password="secret", **tls)
        for each in sentinel.sentinels:
            stack.callback(each.close)
        client, replica = stack.enter_context(sentinel.master_for("app")), stack.enter_context(sentinel.slave_for("app"))
        events = stack.enter_context(sentinel.sentinels[-1].pubsub(ignore_subscribe_messages=True))
        events.subscribe("+switch-master")
        assert client.pipeline().incr("a").incr("b").execute() == [1, 1]
        _, before = sentinel.discover_master("app")
        assert client.info("server")["tcp_port"] == before != replica.info("server")["tcp_port"]

        admin.execute_command("SENTINEL", "FAILOVER", "app")
        seen = []
        wait_until(lambda: (message := events.get_message(timeout=1)) and (seen.append(message["data"].decode()) or len(seen) == 2))
        _, after = sentinel.discover_master("app")
        assert f"app localhost {before} localhost {after}" in seen
        assert client.incr("a") == 2
        for node in sentinel.sentinels:
            admin.execute_command("SENTINEL", "FAILOVER", "app")
            before, after = after, node.sentinel_masters()["app"]["port"]
            assert before != after


def test_a_proxy_is_its_own_master_and_can_be_found_without_a_password(cluster):
    _, proxy = (cluster.add("resp.password=secret", "resp.sentinel_auth=false", role=role) for role in ("node", "proxy"))
    with contextlib.ExitStack() as stack:
        sentinel = redis.Sentinel([("127.0.0.1", proxy.resp_port)], password="secret")
        stack.callback(sentinel.sentinels[0].close)
        assert sentinel.discover_master("mymaster") == ("127.0.0.1", proxy.resp_port)
        assert sentinel.discover_slaves("mymaster") == []
        assert stack.enter_context(sentinel.master_for("mymaster")).set("a", 1)
