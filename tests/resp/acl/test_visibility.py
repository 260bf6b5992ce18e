"""The command logs, ACL LOG, MONITOR and HOTKEYS show a user only the arguments within its key patterns and databases."""

import pytest

from tests.harness.simulated import SimulatedCluster

HIDDEN = (
    "SET secret:1 secret",
    "MSET app:1 x secret:1 secret",
    "SET drop:secret secret",
    "RENAME secret:1 app:2",
    "SORT app:list BY secret:*",
    "COPY app:1 app:secret DB 1",
    "EVAL return(1) 1 app:1 secret",
    "KEYS secret*",
    "PUBLISH app:1 secret",
    "SET app:" + "secret" * 200 + " x",
)


@pytest.mark.medium
@pytest.mark.parametrize("rules", ["db=0", "-select", "-select +select|0"])
def test_arguments_outside_the_rules_are_redacted(rules: str) -> None:
    cluster = SimulatedCluster(1)
    owner, user, monitor = (cluster.client(1) for _ in range(3))
    assert owner.ask("ACL", "SETUSER", "ann", "on", "nopass", "+@all", "~app:*", "%W~drop:*", *rules.split()) == b"OK"
    for client in (user, monitor):
        client.ask("AUTH", "ann", "any")
    for name in ("execution-slower-than", "request-larger-than", "reply-larger-than"):
        owner.ask("CONFIG", "SET", f"commandlog-{name}", 0)
    monitor.ask("MONITOR")
    owner.ask("HOTKEYS", "START", "METRICS", 1, "NET")
    for command in ("SET app:1 mine", *HIDDEN, "SELECT 1", "SET app:secret secret"):
        owner.ask(*command.split())
    logs = [user.ask("SLOWLOG", "GET", -1), *(user.ask("COMMANDLOG", "GET", -1, each) for each in ("large-request", "large-reply"))]
    for log in logs:
        assert [each[3] for each in log if each[3][0] in (b"SET", b"KEYS")][-2:] == [
            [b"SET", b"(redacted)"],
            [b"SET", b"app:1", b"mine"],
        ]
    assert '"SET" "app:1" "mine"' in str(monitor.replies)
    assert "secret" not in str([logs, monitor.replies, user.ask("HOTKEYS", "GET")])
    assert all("secret:1" in str(owner.ask(*each)) for each in (("SLOWLOG", "GET", -1), ("HOTKEYS", "GET")))


@pytest.mark.medium
def test_a_user_who_may_read_all_keys_sees_all_but_the_channels() -> None:
    cluster = SimulatedCluster(1)
    owner, user = cluster.client(1), cluster.client(1)
    owner.ask("ACL", "SETUSER", "ann", "on", "nopass", "+slowlog", "%R~*")
    user.ask("AUTH", "ann", "any")
    owner.ask("CONFIG", "SET", "slowlog-log-slower-than", 0)
    for command in HIDDEN:
        owner.ask(*command.split())
    assert [each[3] for each in user.ask("SLOWLOG", "GET", len(HIDDEN)) if b"(redacted)" in each[3]] == [
        [b"PUBLISH", b"(redacted)"]
    ]


@pytest.mark.medium
@pytest.mark.parametrize("reader_at", [1, 2])
@pytest.mark.parametrize(
    ("rules", "shown"),
    [
        ("~app:*", "app:1 (redacted) (redacted)"),
        ("~app:* db=0", "(redacted) (redacted) (redacted)"),
        ("%W~* allchannels", "(redacted) (redacted) news"),
        ("%R~*", "app:1 secret (redacted)"),
    ],
)
def test_acl_log_hides_the_keys_and_channels_of_other_users(reader_at: int, rules: str, shown: str) -> None:
    cluster = SimulatedCluster(2)
    denied, reader = cluster.client(1), cluster.client(reader_at)
    for client, name, given in ((denied, "bob", "-time"), (reader, "ann", rules)):
        assert cluster.ask(1, "ACL", "SETUSER", name, "on", "nopass", "+@all", *given.split()) == b"OK"
        client.ask("AUTH", name, "any")
    for command in ("GET app:1", "GET secret", "PUBLISH news x", "TIME"):
        denied.ask(*command.split())
        cluster.run(0.01)
    reader.ask("GETSET", "own", "x")
    assert [each[7] for each in reversed(reader.ask("ACL", "LOG"))] == f"{shown} time own".encode().split()
