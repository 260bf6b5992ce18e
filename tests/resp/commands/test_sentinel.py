"""Sentinel's authentication and settings. tests/cluster/test_sentinel.py has the rest."""

import pytest

from hypercache.config import RespSettings
from hypercache.errors import ConfigurationError
from hypercache.roles.wiring.client_port import sentinel_names
from tests.resp.exchange import EngineClient, request

DISCOVERY = [
    "SENTINEL get-master-addr-by-name mymaster",
    "SENTINEL masters",
    "SENTINEL replicas mymaster",
    "SENTINEL sentinels mymaster",
    "CLIENT SETINFO LIB-NAME go-redis",
    "HELLO 3",
    "PING",
    "SUBSCRIBE +switch-master +replica-reconf-done",
    "PSUBSCRIBE switch-master [-+]sdown +slave +sentinel [-+]odown +slave-reconf-done",
]


@pytest.mark.parametrize("command", DISCOVERY)
def test_discovery_needs_a_password_unless_the_setting_waives_it(command):
    client = EngineClient(password=b"secret")
    assert client.run(*command.split()).startswith(b"-NOAUTH")
    client.server.sentinel.requires_auth = False
    assert not client.run(*command.split()).startswith(b"-")
    assert client.run("GET", "key").startswith(b"-NOAUTH")


@pytest.mark.parametrize(
    "command", ["SENTINEL failover mymaster", "SUBSCRIBE +switch-master news", "PSUBSCRIBE *", "PUBLISH +switch-master x", "INFO"]
)
def test_nothing_but_discovery_is_open_without_a_password(command):
    client = EngineClient(password=b"secret")
    client.server.sentinel.requires_auth = False
    assert client.run(*command.split()).startswith(b"-NOAUTH")


def refusals(client, channel, message):
    """Return whether PUBLISH is refused: alone, in a script and in a transaction."""
    replies = [
        client.run("PUBLISH", channel, message),
        client.run("EVAL", "return redis.call('PUBLISH', ARGV[1], ARGV[2])", 0, channel, message),
        client.raw(request("MULTI") + request("PUBLISH", channel, message) + request("EXEC")),
    ]
    assert client.run("SPUBLISH", channel, message) == b":0\r\n"
    (is_refused,) = {b"ERR this channel is reserved for Sentinel events" in each for each in replies}
    assert is_refused or all(each.endswith(b":0\r\n") for each in replies)
    return is_refused


@pytest.mark.parametrize(
    ("channel", "message", "without_clients", "with_clients"),
    [
        ("+switch-master", "mymaster 10.0.0.1 6379 10.6.6.6 6379", True, True),
        ("+switch-master", "mymaster   10.6.6.6 +6379 more", True, True),
        ("+reboot", "master mymaster 10.6.6.6 6379", True, True),
        ("+sentinel", "sentinel 1 10.6.6.6 6379 @ mymaster 10.0.0.1 6379", True, True),
        ("-sdown", "slave 10.6.6.6:6379 10.6.6.6 6379 @ mymaster 10.0.0.1 6379", True, True),
        ("+switch-master", "hello", False, True),
        ("+sentinel", "", False, True),
        ("+reboot", "master", False, True),
        ("+reboot", "master mymaster 10.6.6.6 redis", False, True),
        ("+role-change", "x @ mymaster ", False, True),
        ("+reboot", "now", False, False),
        ("+reboot", '{"host": "web 1 of 3", "by": "ann@example.com"}', False, False),
        ("+reboot", "masterful 1 2 3", False, False),
        ("+sdown", "", False, False),
        ("+slave", b"\xff\x00", False, False),
        ("+new-epoch", "7", False, False),
        ("+reboots", "master mymaster 10.6.6.6 6379", False, False),
    ],
)
def test_publish_refuses_only_what_a_sentinel_client_would_act_on(channel, message, without_clients, with_clients):
    client = EngineClient()
    assert refusals(client, channel, message) == without_clients
    client.run("SENTINEL", "get-master-addr-by-name", "default")
    assert refusals(client, channel, message) == with_clients


def test_only_failover_is_an_administrative_command():
    listed = EngineClient().run("ACL", "CAT", "dangerous").split()
    assert [name for name in listed if name.startswith(b"sentinel")] == [b"sentinel|failover"]


@pytest.mark.parametrize("name", ["", "two words", "é", "x" * 65])
def test_a_master_name_must_fit_into_an_event(name):
    with pytest.raises(ConfigurationError, match=r"resp\.sentinel_names"):
        sentinel_names(RespSettings(sentinel_names=(name,)))
