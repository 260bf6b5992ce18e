"""``hypercache config convert``."""

import tomllib
from hashlib import sha256

import pytest
from click.testing import CliRunner

from hypercache.cli import main
from hypercache.config import load_settings


@pytest.fixture
def convert(tmp_path):
    def run(text, encoding="utf-8", status=0):
        (tmp_path / "redis.conf").write_bytes(text.encode(encoding))
        result = CliRunner().invoke(main, ["config", "convert", str(tmp_path / "redis.conf")], catch_exceptions=False)
        assert result.exit_code == status, result.output
        return result.stderr if status else result.stdout

    return run


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_directives_become_settings_that_load(convert, encoding):
    lines = [
        "# it's a comment",
        "MaxMemory 1gb",
        "maxmemory 2gb",
        "maxmemory-policy allkeys-lru",
        "lua-time-limit 1500",
        "port 7000",
    ]
    lines += [
        "hash-max-ziplist-entries 64",
        "appendonly yes",
        "appendfsync always",
        'requirepass "0123 \\"é\\""',
        "dir /var/lib/redis",
    ]
    settings = load_settings(convert("\r\n".join(lines), encoding))
    assert (settings.memory.maxmemory, settings.memory.policy, settings.resp.busy_reply_threshold) == (2 << 30, "allkeys-lru", 1.5)
    assert (settings.resp.listen, settings.resp.password) == ("0.0.0.0:7000", '0123 "é"')
    assert (settings.persistence.mode, settings.persistence.fsync) == ("log", "always")
    assert (settings.encoding.hash_max_listpack_entries, settings.node.data_dir) == (64, "/var/lib/redis/hypercache-data")


def test_numeric_password_stays_a_string(convert):
    assert tomllib.loads(convert("requirepass 0123"))["resp"]["password"] == "0123"


@pytest.mark.parametrize(
    ("text", "listen"),
    [
        ("", "127.0.0.1:6379"),
        ("bind 10.0.0.5", "127.0.0.1:6379"),
        ("bind 127.0.0.1 -::1\nrequirepass x", "127.0.0.1:6379"),
        ("bind 127.0.0.1 10.0.0.5\nrequirepass x", "10.0.0.5:6379"),
        ("bind * -::*\nprotected-mode no", "0.0.0.0:6379"),
        ("port 0\nunixsocket /run/redis.sock", "unix:/run/redis.sock"),
        ("port 0\ntls-port 6380\ntls-cert-file a\ntls-key-file b", "127.0.0.1:6380"),
    ],
)
def test_port_is_exposed_only_if_redis_served_other_machines(convert, text, listen):
    assert load_settings(convert(text)).resp.listen == listen


@pytest.mark.parametrize(
    ("text", "mode", "points"),
    [("", "snapshot", 3), ("save 900 1\nsave 300 10", "snapshot", 2), ('save 900 1\nsave ""', "none", 0)],
)
def test_save_points_accumulate_as_in_redis(convert, text, mode, points):
    persistence = tomllib.loads(convert(text)).get("persistence", {})
    assert (persistence.get("mode", "none"), len(persistence.get("snapshot_after", ()))) == (mode, points)


def test_directives_without_a_counterpart_are_named_without_their_values(convert, tmp_path):
    (tmp_path / "more.conf").write_text("slaveof a 1\nmasterauth hunter2\n")
    output = convert('include m*.conf\nrename-command FLUSHALL ""\nhz 10')
    assert "# more.conf:2: masterauth: " in output
    assert "# redis.conf:2: rename-command: THE COMMAND STAYS AVAILABLE" in output
    assert "# redis.conf:3: hz: no counterpart" in output
    assert "hunter2" not in output


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ('\nrequirepass "x', "redis.conf:2: unbalanced quotes"),
        ("maxmemory lots", "redis.conf:1: memory.maxmemory"),
        ("[memory]\nmaxmemory = 1", "redis.conf:1: expected a directive"),
        ("include redis.conf", "nested more than"),
        ("include missing.conf", "missing.conf: No such file"),
        ("save 900", "pairs of seconds"),
    ],
)
def test_bad_file_gets_one_line(convert, text, error):
    (line,) = convert(text, status=1).splitlines()
    assert error in line


USERS = 'user default on >secret ~* +@all\nuser ada on ">two words" ~a:* +get\nuser bob off\n'


def test_every_repeated_directive_is_listed_and_the_default_user_keeps_its_password(convert):
    text = convert(USERS + 'rename-command KEYS ""\nrename-command DEBUG hidden')
    assert [name for name in ("default", "ada", "bob", "KEYS", "DEBUG") if f"'{name}'" not in text] == []
    assert tomllib.loads(text)["resp"]["password"] == "secret"
    assert [secret for secret in ("two words", "hidden") if secret in text] == []


def test_default_user_that_cannot_be_converted_is_pointed_out(convert):
    assert "DEFAULT USER IS NOT PROTECTED" in convert("user default off")


def test_users_are_written_to_a_private_file_that_is_never_overwritten(tmp_path):
    (tmp_path / "redis.conf").write_text(USERS)
    users = tmp_path / "users.acl"
    arguments = ["config", "convert", str(tmp_path / "redis.conf"), "--users", str(users)]
    assert tomllib.loads(CliRunner().invoke(main, arguments).stdout)["resp"]["users_file"] == str(users)
    assert users.read_text().splitlines()[1:] == [f"user ada on #{sha256(b'two words').hexdigest()} ~a:* +get", "user bob off"]
    assert users.stat().st_mode & 0o777 == 0o600
    assert "File exists" in CliRunner().invoke(main, arguments).stderr
