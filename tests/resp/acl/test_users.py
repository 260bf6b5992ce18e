"""ACL user permissions, and the effect of changes on open connections."""

import random

import pytest

from hypercache.resp.acl.rules import User, changed, hashed
from hypercache.resp.acl.users import Users
from tests.resp.client_port import Door
from tests.resp.exchange import EngineClient, request

NOAUTH = b"-NOAUTH Authentication required.\r\n"
OK = b"+OK\r\n"


def rules(door: Door, text: str) -> bytes:
    """Run an ACL subcommand as the first client."""
    return door.clients[0].run("acl", *text.split())


def test_acl_change_applies_to_open_connections_immediately() -> None:
    door = Door(2)
    rules(door, "setuser u on nopass ~* +@all")
    other = door.clients[1]
    other.run("auth", "u", "x")
    assert other.run("set", "k", "1") == OK
    rules(door, "setuser u -set")
    assert other.run("set", "k", "1").startswith(b"-NOPERM User u has no permissions to run the 'set' command")
    rules(door, "setuser u +set")
    assert other.run("set", "k", "1") == OK


def test_deluser_closes_only_that_users_connections() -> None:
    door = Door(3)
    rules(door, "setuser u on nopass +@all")
    door.clients[1].run("auth", "u", "x")
    assert rules(door, "deluser u nobody") == b":1\r\n"
    assert [client.killed for client in door.clients] == [False, True, False]


def test_user_deleting_itself_gets_the_reply_and_is_closed() -> None:
    door = Door(1)
    rules(door, "setuser u on nopass +@all")
    client = door.clients[0]
    client.run("auth", "u", "x")
    assert client.run("acl", "deluser", "u") == b":1\r\n"
    assert client.session.closing
    assert not client.killed
    assert not client.session.authenticated


@pytest.mark.parametrize(
    ("listens", "behind", "ends"),
    [
        (("subscribe", "a1"), "resetchannels &a*", False),
        (("subscribe", "b"), "resetchannels &a*", True),
        (("psubscribe", "a*"), "resetchannels &a*", False),
        (("psubscribe", "a1*"), "resetchannels &a*", True),
        (("ssubscribe", "b"), "resetchannels", True),
        (("subscribe", "b"), "-get", False),
    ],
)
def test_subscriber_is_disconnected_when_it_loses_channel_access(listens: tuple[str, ...], behind: str, ends: bool) -> None:
    door = Door(2)
    rules(door, "setuser u on nopass +@all allchannels")
    door.clients[1].run("auth", "u", "x")
    door.clients[1].run(*listens)
    rules(door, f"setuser u {behind}")
    assert door.clients[1].killed is ends


def test_subscriber_that_revokes_its_own_channel_gets_the_reply_and_is_closed() -> None:
    client = Door(1).clients[0]
    client.run("hello", 3)
    client.run("subscribe", "news")
    assert client.run("acl", "setuser", "default", "resetchannels") == OK
    assert client.session.closing


def test_acl_log_shows_the_denied_command_in_the_client_info() -> None:
    door = Door(2)
    rules(door, "setuser u on nopass")
    door.clients[1].run("auth", "u", "x")
    door.clients[1].run("get", "k")
    assert b" cmd=get " in rules(door, "log")


def test_acl_log_shows_the_script_that_ran_a_denied_command() -> None:
    door = Door(2)
    rules(door, "setuser u on nopass +eval +ping allkeys")
    door.clients[1].run("auth", "u", "x")
    # The compiled core runs a script from its second call on.
    for _ in range(2):
        rules(door, "log reset")
        door.clients[1].run("ping")
        door.clients[1].run("eval", "redis.call('incr', 'k')", 0)
        assert b" cmd=eval " in rules(door, "log")


def test_nested_selector_is_refused() -> None:
    assert rules(Door(1), "setuser u (+ping (+del )").startswith(b"-ERR Error in ACL SETUSER modifier '(+ping (+del )'")


def test_internal_commands_require_full_permissions() -> None:
    door = Door(1)
    rules(door, "setuser u on nopass +@all allchannels ~a")
    client = door.clients[0]
    client.run("auth", "u", "x")
    for asked in (
        ("hypercache.batch", 1, "a", 0, 3, "set", "b", "1"),
        ("hypercache.marks", "a"),
        ("hypercache.as", "default", "on nopass ~* &* +@all", 0, "eval", "return redis.call('get','b')", 0),
        ("hypercache.users", "x"),
    ):
        assert client.run(*asked).startswith(b"-NOPERM"), asked


def test_forwarded_script_runs_with_its_users_permissions() -> None:
    client = EngineClient()
    script = "return redis.pcall('get','k')"
    asked = ("hypercache.as", "u", "on nopass ~a +@all", 1, "a", "eval", script, 1, "a")
    assert b"No permissions to access a key" in client.run(*asked)
    # Later commands run as the original user again.
    assert client.run("get", "k") == b"$-1\r\n"
    assert client.run("hypercache.as", "u", "on ~* +@all", 0, "get", "k") == b"-ERR not a script command\r\n"


def test_denials_are_counted_and_secrets_are_redacted() -> None:
    client = EngineClient()
    client.server.monitor.slow.threshold = 0
    client.run("acl", "setuser", "u", "on", ">hidden", "+info", "+slowlog", "%R~*")
    client.run("hypercache.as", "u", "on #" + "ab" * 32, 0, "eval", "return 1", 0)
    for args in (("auth", "u", "wrong"), ("auth", "u", "hidden"), ("get", "k"), ("get", "k")):
        client.run(*args)
    stats = client.run("info", "stats")
    assert b"acl_access_denied_auth:1\r\nacl_access_denied_cmd:2\r\nacl_access_denied_key:0" in stats
    shown = client.run("slowlog", "get", -1)
    assert b"return 1" in shown
    assert b"hidden" not in shown
    assert b"abab" not in shown


# The default user and its configured password


def users_with(password: bytes, agreed: dict[str, bytes] | None = None) -> Users:
    users = EngineClient(password=password).server.users
    users.take(agreed or {})
    return users


def passwords(users: Users) -> tuple[bytes, ...] | None:
    """Return the default user's password hashes, or None with nopass."""
    user = users.default.user
    return None if user.nopass else user.passwords


def agreed_behind(password: bytes, *rules: bytes, before: dict[str, bytes] | None = None) -> dict[str, bytes]:
    """Return the committed ACL state after a node configured with `password` applies `rules` to the default user."""
    return dict(users_with(password, before).changed("default", rules).users)


def test_each_node_keeps_its_configured_password_unless_acl_changes_it() -> None:
    agreed = agreed_behind(b"one", b"-flushall")
    assert hashed(b"one") not in agreed["default"]
    assert passwords(users_with(b"two", agreed)) == (hashed(b"two"),)
    assert passwords(users_with(b"", agreed)) is None
    assert users_with(b"", agreed).default.user.root.commands == ("+@all", "-flushall")


def test_added_password_works_on_all_nodes() -> None:
    agreed = agreed_behind(b"one", b">new")
    assert passwords(users_with(b"", agreed)) == (hashed(b"new"),)
    assert set(passwords(users_with(b"two", agreed)) or ()) == {hashed(b"new"), hashed(b"two")}


def test_removed_password_is_refused_even_if_still_configured() -> None:
    agreed = agreed_behind(b"one", b"resetpass", b">new")
    assert passwords(users_with(b"one", agreed)) == (hashed(b"new"),)
    # A password configured after the removal is accepted.
    assert set(passwords(users_with(b"two", agreed)) or ()) == {hashed(b"new"), hashed(b"two")}
    users = users_with(b"", agreed)
    users.password = b"one"
    assert passwords(users) == (hashed(b"new"),)
    again = agreed_behind(b"one", b">one", before=agreed)
    assert hashed(b"one") in (passwords(users_with(b"one", again)) or ())


def test_second_password_is_valid_beside_the_first_until_it_is_removed() -> None:
    users = users_with(b"")
    users.configure("requirepass-second", b"two")
    assert users.is_open
    users.password = b"one"
    assert passwords(users) == (hashed(b"one"), hashed(b"two"))
    users.take(users.changed("default", [b">three"]).users)
    assert hashed(b"two") not in users.agreed["default"]
    users.take(users.changed("default", [b"<two"]).users)
    assert passwords(users) == (hashed(b"three"), hashed(b"one"))
    assert not users.accepts_second_password


def test_nopass_default_user_stays_so_until_a_new_password_is_configured() -> None:
    agreed = agreed_behind(b"one", b"nopass")
    assert passwords(users_with(b"one", agreed)) is None
    assert passwords(users_with(b"two", agreed)) == (hashed(b"two"),)


def test_user_round_trips_through_its_rules() -> None:
    catalogue = EngineClient().server.users.catalogue
    text = b"on >x skip-sanitize-payload ~a %R~b* &c -@all +@read -get +select|0 (~* &* +@all -keys) (%W~d)"
    user = changed(User(), text.split(b" "), catalogue)
    assert changed(User(), user.format().split(b" "), None) == user


# Before a node has loaded the users


def test_clients_admitted_before_users_were_loaded_are_closed() -> None:
    door = Door(2)
    users = door.first.server.users
    users.settled = False
    client = door.clients[1]
    assert client.run("ping") == b"+PONG\r\n"
    users.take({"default": b"on #" + hashed(b"x") + b" ~* &* +@all"})
    assert client.killed


def test_clients_stay_logged_in_when_the_password_changes() -> None:
    door = Door(2)
    door.first.server.users.take({"default": b"on #" + hashed(b"y") + b" ~* &* +@all"})
    assert door.clients[1].run("ping") == b"+PONG\r\n"


@pytest.mark.parametrize("keys", ["~*", "~a*"])
def test_each_pipelined_command_is_checked_separately(keys: str) -> None:
    client = EngineClient()
    client.run("acl", "setuser", "u", "on", "nopass", keys, "+@all", "-append", "-ping", "-hset")
    client.run("auth", "u", "x")
    requests = (("set", "a", 1), ("append", "a", 2), ("get", "a"), ("ping",), ("incr", "a"), ("hset", "b", 1, 2), ("get", "a"))
    replies = client.raw(b"".join(request(*each) for each in requests) + b"PING\r\n").split(b"\r\n")
    assert [reply[:7] for reply in replies] == [
        b"+OK",
        b"-NOPERM",
        b"$1",
        b"1",
        b"-NOPERM",
        b":2",
        b"-NOPERM",
        b"$1",
        b"2",
        b"-NOPERM",
        b"",
    ]
    assert not client.failures


def test_rules_may_name_redis_commands_that_hypercache_lacks() -> None:
    client = EngineClient()
    assert client.run("acl", "setuser", "u", "+@all", "-debug", "-module", "+debug|object", "-memory|doctor") == OK
    assert b"+@all -debug -module +debug|object -memory|doctor" in client.run("acl", "getuser", "u")
    assert client.run("acl", "setuser", "u", "+nonsense").startswith(b"-ERR Error in ACL SETUSER modifier")


REQUESTS = """
ping | get K | set K v | mset K v K v | mset K v K | mget K K K | mget K | del K K | exists K | touch K K | unlink K | type K
incr K | append K v | getrange K 0 1 | bitop and K K K | hset K f v | hgetall K | lpush K v | lrange K 0 -1 | sadd K v | sinter K K
sinterstore K K K | zadd K 1 v | zrange K 0 -1 | xadd K * f v | pfadd K v | rename K K | copy K K | object encoding K
sort_ro K | sort_ro K by v* | sort K get # | eval X 1 K | dbsize | scan 0 | hypercache.marks K | get | set K | nonsense K
""".strip().replace("\n", " | ")
RIGHTS = [
    *("+@all", "~* +@all -get", "~a* +@all", "~a* ~b? +@all -mset", "%R~a* +@all"),
    *("~a* %W~b* +@read +@write", "(~a* +@read) (~b* +@write)", "~a -@all +get"),
]


@pytest.mark.parametrize("rules", RIGHTS)
def test_permissions_are_the_same_in_both_engines(rules: str) -> None:
    client, rng = EngineClient(), random.Random(rules)
    client.run("acl", "setuser", "u", "on", "nopass", *rules.split())
    client.run("auth", "u", "x")
    rights, table = client.session.account.permissions, client.server.table
    assert rights is not None
    for _ in range(1500):
        words = rng.choice(REQUESTS.split(" | ")).split()
        args = [rng.choice((b"a", b"ab", b"b", b"bc", b"", b"c")) if word == "K" else word.encode() for word in words]
        entry = table.resolve(args)
        denied = entry is not None and entry.accepts(len(args)) and rights.denial(entry, args) is not None
        reply = client.run(*args)
        refused = reply.startswith((b"-NOPERM", b"-ERR BY option", b"-ERR GET option"))
        assert refused == denied, (args, reply)
    assert not client.failures
