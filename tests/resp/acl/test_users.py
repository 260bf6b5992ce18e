"""What a user may do, and what becomes of its connections."""

from __future__ import annotations

import random

import pytest

from hypercache.resp.acl.rules import User, changed, hashed
from hypercache.resp.acl.users import Users
from tests.resp.client_port import Door
from tests.resp.exchange import EngineClient, request

NOAUTH = b"-NOAUTH Authentication required.\r\n"
OK = b"+OK\r\n"


def rules(door: Door, text: str) -> bytes:
    """Have the first client of a door change users."""
    return door.clients[0].run("acl", *text.split())


def test_a_change_holds_for_open_connections_at_once() -> None:
    door = Door(2)
    rules(door, "setuser u on nopass ~* +@all")
    other = door.clients[1]
    other.run("auth", "u", "x")
    assert other.run("set", "k", "1") == OK
    rules(door, "setuser u -set")
    assert other.run("set", "k", "1").startswith(b"-NOPERM this user has no permissions to run the 'set' command")
    rules(door, "setuser u +set")
    assert other.run("set", "k", "1") == OK


def test_who_is_deleted_loses_its_connections_and_no_one_else() -> None:
    door = Door(3)
    rules(door, "setuser u on nopass +@all")
    door.clients[1].run("auth", "u", "x")
    assert rules(door, "deluser u nobody") == b":1\r\n"
    assert [client.killed for client in door.clients] == [False, True, False]


def test_who_deletes_itself_is_answered_and_may_do_nothing_more() -> None:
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
def test_who_may_not_listen_any_more_is_cut_off(listens: tuple[str, ...], behind: str, ends: bool) -> None:
    door = Door(2)
    rules(door, "setuser u on nopass +@all allchannels")
    door.clients[1].run("auth", "u", "x")
    door.clients[1].run(*listens)
    rules(door, f"setuser u {behind}")
    assert door.clients[1].killed is ends


def test_what_nodes_ask_each_other_is_for_nobody_with_less_than_all_rights() -> None:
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


def test_a_script_for_another_nodes_client_has_its_users_rights() -> None:
    client = EngineClient()
    script = "return redis.pcall('get','k')"
    asked = ("hypercache.as", "u", "on nopass ~a +@all", 1, "a", "eval", script, 1, "a")
    assert b"can't access at least one of the keys" in client.run(*asked)
    # What follows is whose it was before.
    assert client.run("get", "k") == b"$-1\r\n"
    assert client.run("hypercache.as", "u", "on ~* +@all", 0, "get", "k") == b"-ERR not a script command\r\n"


def test_refusals_are_counted_and_secrets_shown_to_nobody() -> None:
    client = EngineClient()
    client.server.monitor.slower_than = 0
    client.run("acl", "setuser", "u", "on", ">hidden", "+info", "+slowlog")
    client.run("hypercache.as", "u", "on #" + "ab" * 32, 0, "eval", "return 1", 0)
    for args in (("auth", "u", "wrong"), ("auth", "u", "hidden"), ("get", "k"), ("get", "k")):
        client.run(*args)
    stats = client.run("info", "stats")
    assert b"acl_access_denied_auth:1\r\nacl_access_denied_cmd:2\r\nacl_access_denied_key:0" in stats
    shown = client.run("slowlog", "get", -1)
    assert b"return 1" in shown
    assert b"hidden" not in shown
    assert b"abab" not in shown


# The default user, whose password the settings have


def users_with(password: bytes, agreed: dict[str, bytes] | None = None) -> Users:
    users = EngineClient(password=password).server.users
    users.take(agreed or {})
    return users


def passwords(users: Users) -> tuple[bytes, ...] | None:
    """Return the default user's passwords; None where it needs none."""
    user = users.default.user
    return None if user.nopass else user.passwords


def agreed_behind(password: bytes, *rules: bytes, before: dict[str, bytes] | None = None) -> dict[str, bytes]:
    """Return what the members agree on when a node with this password in its settings has changed the default user."""
    name, _, text = users_with(password, before).changed("default", rules)
    return {name: text}


def test_each_node_has_the_password_of_its_own_settings_while_nobody_has_said_otherwise() -> None:
    agreed = agreed_behind(b"one", b"-flushall")
    assert hashed(b"one") not in agreed["default"]
    assert passwords(users_with(b"two", agreed)) == (hashed(b"two"),)
    assert passwords(users_with(b"", agreed)) is None
    assert users_with(b"", agreed).default.user.root.commands == ("+@all", "-flushall")


def test_a_password_that_was_added_is_good_at_all_nodes() -> None:
    agreed = agreed_behind(b"one", b">new")
    assert passwords(users_with(b"", agreed)) == (hashed(b"new"),)
    assert set(passwords(users_with(b"two", agreed)) or ()) == {hashed(b"new"), hashed(b"two")}


def test_a_password_that_was_taken_is_good_nowhere_though_settings_have_it() -> None:
    agreed = agreed_behind(b"one", b"resetpass", b">new")
    assert passwords(users_with(b"one", agreed)) == (hashed(b"new"),)
    # Who has changed the settings since means it.
    assert set(passwords(users_with(b"two", agreed)) or ()) == {hashed(b"new"), hashed(b"two")}
    users = users_with(b"", agreed)
    with pytest.raises(ValueError, match="that password was removed"):
        users.password = b"one"
    again = agreed_behind(b"one", b">one", before=agreed)
    assert hashed(b"one") in (passwords(users_with(b"one", again)) or ())


def test_a_default_user_without_a_password_stays_so_until_the_settings_have_another() -> None:
    agreed = agreed_behind(b"one", b"nopass")
    assert passwords(users_with(b"one", agreed)) is None
    assert passwords(users_with(b"two", agreed)) == (hashed(b"two"),)


def test_a_user_is_the_same_behind_its_rules() -> None:
    catalogue = EngineClient().server.users.catalogue
    text = b"on >x skip-sanitize-payload ~a %R~b* &c -@all +@read -get +select|0 (~* &* +@all -keys) (%W~d)"
    user = changed(User(), text.split(b" "), catalogue)
    assert changed(User(), user.format().split(b" "), None) == user


# Until a node knows the users


def test_nobody_stays_let_in_who_came_before_the_users_were_known() -> None:
    door = Door(2)
    users = door.first.server.users
    users.settled = False
    client = door.clients[1]
    assert client.run("ping") == b"+PONG\r\n"
    users.take({"default": b"on #" + hashed(b"x") + b" ~* &* +@all"})
    assert client.run("ping") == NOAUTH
    users.settled = True
    assert client.run("auth", "x") == OK
    users.take({"default": b"on #" + hashed(b"y") + b" ~* &* +@all"})
    assert client.run("ping") == b"+PONG\r\n"


@pytest.mark.parametrize("keys", ["~*", "~a*"])
def test_in_one_read_each_command_is_judged_by_itself(keys: str) -> None:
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


def test_rules_may_name_what_redis_has_and_hypercache_has_not() -> None:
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
def test_whichever_engine_runs_a_command_rights_are_the_same(rules: str) -> None:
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
