"""``hypercache config convert``."""

import re
import tomllib
from hashlib import sha256
from operator import attrgetter

import pytest
from click.testing import CliRunner

from hypercache.cli import main
from hypercache.config import load_settings

TLS = "tls-port 6380\ntls-cert-file a\ntls-key-file b\n"
SOCKET = "port 0\nunixsocket /run/redis.sock\n"


@pytest.fixture
def convert(tmp_path):
    def run(text, encoding="utf-8", status=0, options=()):
        (tmp_path / "redis.conf").write_bytes(text.encode(encoding))
        result = CliRunner().invoke(main, ["config", "convert", str(tmp_path / "redis.conf"), *options], catch_exceptions=False)
        assert result.exit_code == status, result.output
        return result.stderr if status else result.stdout

    return run


def test_output_limits_of_the_stock_file_are_listed_as_not_converted(convert):
    classes = ["normal 0 0 0", "replica 256mb 64mb 60", "pubsub 32mb 8mb 60"]
    text = convert("".join(f"client-output-buffer-limit {each}\n" for each in classes))
    assert load_settings(text).resp.output_max == load_settings().resp.output_max
    assert text.count("resp.output_max is the limit for all clients") == 3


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
    assert (settings.resp.listen, settings.resp.password) == ("[::]:7000", '0123 "é"')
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
        ("bind * -::*\nprotected-mode no", "[::]:6379"),
        ("port 0\nunixsocket /run/redis.sock", "unix:/run/redis.sock"),
        ("port 0\ntls-port 6380\ntls-cert-file a\ntls-key-file b", "127.0.0.1:6380"),
    ],
)
def test_port_is_exposed_only_if_redis_served_other_machines(convert, text, listen):
    assert load_settings(convert(text)).resp.listen == listen


@pytest.mark.parametrize(
    ("bind", "password", "host", "dropped"),
    [
        ("* -::*", "x", "[::]", []),
        (":: 0.0.0.0 127.0.0.1", "x", "[::]", []),
        ("-0:0:0:0:0:0:0:0 -*", "x", "[::]", []),
        ("* 10.0.0.5", "x", "0.0.0.0", []),
        ("* ::1 FD00::5", "x", "0.0.0.0", ["::1", "fd00::5"]),
        ("::1", "x", "[::1]", []),
        ("127.0.0.1 -::1", "x", "127.0.0.1", ["::1"]),
        ("::1 fd00::5", "x", "[fd00::5]", ["::1"]),
        ("-fd00::5 10.0.0.5", "x", "10.0.0.5", ["fd00::5"]),
        ("fe80::5%Lan0", "x", "[fe80::5%Lan0]", []),
        ("::*", "", "[::1]", []),
        ("fd00::5 0::1", "", "[::1]", []),
        ("* -::*", "", "127.0.0.1", ["::1"]),
    ],
)
def test_each_address_of_bind_is_served_or_named(convert, bind, password, host, dropped):
    text = convert(f'bind {bind}\nrequirepass "{password}"')
    assert load_settings(text).resp.listen == f"{host}:6379"
    assert re.findall(r"bind '(.*)': a node has one client port", text) == dropped


@pytest.mark.parametrize(
    ("text", "mode", "points"),
    [("", "snapshot", 3), ("save 900 1\nsave 300 10", "snapshot", 2), ('save 900 1\nsave ""', "none", 0)],
)
def test_save_points_accumulate_as_in_redis(convert, text, mode, points):
    persistence = tomllib.loads(convert(text))["persistence"]
    assert (persistence["mode"], len(persistence.get("snapshot_after", ()))) == (mode, points)


def test_directives_without_a_counterpart_are_named_without_their_values(convert, tmp_path):
    (tmp_path / "more.conf").write_text("slaveof a 1\nmasterauth hunter2\n")
    output = convert("include m*.conf\nloadmodule a.so hunter2\nhz 10")
    assert "# more.conf:2: masterauth: " in output
    assert "# redis.conf:2: loadmodule: Redis modules are not supported" in output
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
        ("include conf.d/*.conf", "no file matches"),
        ('Rename-Command CONFIG "hunter2"', "redis.conf:1: rename-command: "),
        ("user default off", "--users FILE"),
        ("user default on >hunter2 ~cache:* +get", "--users FILE"),
        ("aclfile users.acl\nuser ada on", "cannot be combined"),
        ("aclfile /missing/users.acl\nrequirepass hunter2", "users.acl"),
        ("protected-mode ja", "protected-mode: must be one of yes, no"),
        ("bind ::*\nrequirepass hunter2", "would accept IPv4"),
        ("bind 127.0.0.1 ::0\nrequirepass hunter2", "would accept IPv4"),
        ("tls-port 6380", "requires tls-cert-file"),
        (f"{TLS}tls-protocols TLSv1.3,TLSv1.2", "tls-protocols: must be"),
        (f"{TLS}tls-auth-clients required", "tls-auth-clients: must be"),
        (f"{TLS}tls-ca-cert-dir /etc/ssl/certs", "tls-ca-cert-dir: "),
        (f"{TLS}tls-ciphers ECDHE-RSA-AES256-GCM-SHA384", "tls-ciphers: must allow"),
        (f"{TLS}tls-ciphers DEFAULT:!AES128", "tls-ciphers: must allow"),
        (f"{TLS}tls-ciphersuites TLS_CHACHA20_POLY1305_SHA256", "tls-ciphersuites: must allow"),
        (f"{SOCKET}unixsocketperm 0o700", "must be an octal mode"),
        (f"{SOCKET}unixsocketperm 770\nunixsocketgroup web", "unixsocketgroup: "),
    ],
)
def test_bad_file_gets_one_line(convert, text, error):
    (line,) = convert(text, status=1).splitlines()
    assert error in line
    assert "hunter2" not in line


USERS = 'user default on >secret ~* +@all\nuser ada on ">two words" ~a:* +get\nuser bob off\n'


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (f"{TLS}tls-protocols TLSv1.3", {"resp_tls.minimum": "1.3", "resp_tls.clients": "require", "cluster.listen": "off"}),
        (f'TLS-Protocols TLSv1.2\ntls-protocols "tlsv1.3"\n{TLS}tls-ciphers AES256-SHA', {"resp_tls.minimum": "1.3"}),
        (f"{TLS}tls-protocols 'TLSv1.3 TLSv1.2'\ntls-ciphers DEFAULT:!MEDIUM", {"resp_tls.minimum": "1.2"}),
        (f"{TLS}tls-auth-clients NO", {"resp_tls.clients": "none", "cluster.listen": "7379"}),
        (f"{TLS}tls-auth-clients no\ntls-replication yes", {"cluster.listen": "off"}),
        (f"{SOCKET}unixsocketperm 700", {"resp.listen": "unix:/run/redis.sock:mode=700"}),
        (f'UnixSocketPerm 777\nunixsocketperm "0770"\n{SOCKET}', {"resp.listen": "unix:/run/redis.sock:mode=0770"}),
        ("port 00\nunixsocket /run/a:b", {"resp.listen": "unix:/run/a\\:b", "cluster.listen": "off", "admin.listen": "off"}),
        ('bind ""\nrequirepass x', {"resp.listen": "off"}),
        ("bind -::* 10.0.0.5\nrequirepass x", {"resp.listen": "10.0.0.5:6379"}),
        ("enable-debug-command LOCAL", {"resp.debug_command": "local"}),
    ],
)
def test_restrictions_carry_over(convert, text, expected):
    settings = load_settings(convert(text))
    assert {name: attrgetter(name)(settings) for name in expected} == expected


@pytest.mark.parametrize(
    ("text", "listen"),
    [
        ("requirepass old\nuser default on >new ~* +@all", "[::]:6379"),
        ("user default on nopass +@all\nrequirepass old", "127.0.0.1:6379"),
        ("user default ON NOPASS +@all", "127.0.0.1:6379"),
        ("user default on >new nopass +@all", "127.0.0.1:6379"),
        ("user default on nopass >new +@all", "[::]:6379"),
    ],
)
def test_rules_of_the_default_user_decide_as_in_redis(convert, tmp_path, text, listen):
    resp = load_settings(convert(text, options=[f"--users={tmp_path / 'users'}"])).resp
    assert (resp.listen, resp.password) == (listen, "")


def test_acl_file_replaces_the_password_and_does_not_end_protected_mode_by_itself(convert, tmp_path):
    (tmp_path / "closed").write_text("user default off")
    (tmp_path / "open").write_text("user ada on >x")
    assert load_settings(convert(f"dir {tmp_path}\naclfile closed\nrequirepass old")).resp.password == ""
    assert load_settings(convert(f"{TLS}aclfile {tmp_path}/open")).resp.listen == "127.0.0.1:6380"


@pytest.mark.parametrize("text", ['user ada on "~a ~*"', "user ada on\nuser ada off", "user ada on hunter2", 'user "a on" off'])
def test_user_line_that_redis_refuses_is_refused(convert, tmp_path, text):
    (line,) = convert(text, status=1, options=[f"--users={tmp_path / 'users'}"]).splitlines()
    assert (": user: " in line, "hunter2" in line, (tmp_path / "users").exists()) == (True, False, False)


def test_users_are_written_to_a_private_file_that_is_never_overwritten(tmp_path):
    (tmp_path / "redis.conf").write_text(USERS)
    users = tmp_path / "users.acl"
    arguments = ["config", "convert", str(tmp_path / "redis.conf"), "--users", str(users)]
    assert tomllib.loads(CliRunner().invoke(main, arguments).stdout)["resp"]["users_file"] == str(users)
    assert users.read_text().splitlines()[1:] == [f"user ada on #{sha256(b'two words').hexdigest()} ~a:* +get", "user bob off"]
    assert users.stat().st_mode & 0o777 == 0o600
    assert "File exists" in CliRunner().invoke(main, arguments).stderr
