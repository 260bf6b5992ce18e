"""No secret appears in what people see."""

import json
import os
import pty
import socket
from contextlib import chdir, redirect_stdout
from pathlib import Path
from typing import Any

import msgspec
import pytest
from click.testing import CliRunner
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from twisted.internet.task import Clock

from hypercache.cli.main import main
from hypercache.client.connector import Handshake
from hypercache.client.servers import parse_servers
from hypercache.config import load_settings, read_settings
from hypercache.config._plugin_sections import Section
from hypercache.errors import BackendError, ConfigurationError
from hypercache.masking import masked, masked_value
from hypercache.net.tracing.otlp import OTLPExporter
from hypercache.resp.stats.slowlog_monitor import redact_secrets
from hypercache.storage_tier.backends.postgres_backend import PostgresEngine
from hypercache.transfer.connection import Server
from hypercache.wire.signing import derive_keys

SECRETS = (
    "resp.password=hunter2",
    "storage.url=host=db password=hunter2",
    "tracing.endpoint=https://ada:hunter2@collector/v1/traces?token=hunter2",
)
SHOW = ("config", "show", *(f"--set={each}" for each in SECRETS))
URL = "redis://ada:hunter2@cache:6379"


def on_terminal(*arguments: str) -> str:
    """Return what a command prints if its standard output is a terminal."""
    controller, terminal = pty.openpty()
    printed: list[str] = []
    with os.fdopen(controller), os.fdopen(terminal, "w") as stream, redirect_stdout(stream), pytest.MonkeyPatch.context() as patch:
        # The output exceeds the buffer of a terminal that nobody reads.
        patch.setattr("click.echo", lambda text, **_: printed.append(text))
        main(arguments, standalone_mode=False)
    return "".join(printed)


def piped(*arguments: str) -> str:
    return CliRunner().invoke(main, arguments).output


@pytest.mark.parametrize("form", [(), ("--json",)])
def test_config_show_masks_secrets_unless_it_is_asked_for_them(form: tuple[str, ...]) -> None:
    for shown in (on_terminal(*SHOW, *form), piped(*SHOW, *form), piped(*SHOW, *form, "--mask-secrets")):
        assert "hunter2" not in shown
        assert "https://ada:(redacted)@collector/v1/traces?token=(redacted)" in shown
    for run in (piped, on_terminal):
        assert run(*SHOW, *form, "--no-mask-secrets").count("hunter2") == 4


def test_programs_read_the_same_settings_from_config_show() -> None:
    assert load_settings(piped(*SHOW, "--no-mask-secrets")) == load_settings("", SECRETS)


@pytest.mark.parametrize(
    "value",
    [
        "host=db password=hunter2 user=ada",
        "host=db password = 'a hunter2'",
        "Server=db;Pwd=hunter2;",
        "jdbc:postgresql://db/shop?password=hunter2",
        "sqlserver://db;password=hunter2",
        {"primary": {"url": URL}},
        [{"api_key": "hunter2"}],
    ],
)
def test_secrets_in_connection_strings_and_tables_are_masked(value: Any) -> None:
    assert "hunter2" not in repr(masked_value(value))


def test_setting_of_a_plugin_is_secret_by_its_name() -> None:
    section = Section("shop", msgspec.defstruct("Settings", [("db_password", str), ("max_tokens", int, 5)]))
    settings = load_settings("", ["plugins.shop.db_password=hunter2"]).plugins
    assert section.shown(settings, masks=True) == [("shop.db_password", "(redacted)"), ("shop.max_tokens", 5)]
    with pytest.raises(ConfigurationError, match="db_password = …: must be"):
        section.parse(load_settings("[plugins.shop]\ndb_password = 424242").plugins)


@pytest.mark.parametrize("command", [(*SHOW, "--no-mask-secrets"), ("config", "convert", "redis.conf")])
def test_file_that_receives_secrets_becomes_private(tmp_path: Path, command: tuple[str, ...]) -> None:
    (tmp_path / "redis.conf").write_text("requirepass hunter2\n")
    with chdir(tmp_path), (file := tmp_path / "node.toml").open("w") as stream, redirect_stdout(stream):
        file.chmod(0o666)
        main(command, standalone_mode=False)
    assert ("hunter2" in file.read_text(), file.stat().st_mode & 0o777) == (True, 0o600)


def test_secret_from_a_file_is_masked_and_a_missing_one_is_not(tmp_path: Path) -> None:
    (tmp_path / "secret").write_text("hunter2")
    shown = json.loads(on_terminal("config", "show", "--json", f"--set=resp.password_file={tmp_path}/secret"))
    assert (shown["resp"]["password"], shown["storage"]["url"]) == ("(redacted)", "")


def test_masked_output_does_not_become_a_known_password() -> None:
    with pytest.raises(ConfigurationError, match=r"resp\.password = …: is a mask"):
        load_settings(piped(*SHOW, "--mask-secrets"))


@pytest.mark.parametrize("form", [(), ("--json",)])
def test_config_convert_masks_the_password_on_a_terminal(tmp_path: Path, form: tuple[str, ...]) -> None:
    (tmp_path / "redis.conf").write_text("requirepass hunter2\n")
    convert = ("config", "convert", str(tmp_path / "redis.conf"), *form)
    assert ("hunter2" in on_terminal(*convert), "hunter2" in piped(*convert)) == (False, True)


@pytest.mark.parametrize(
    "text",
    [
        *(f"[resp]\n{line}" for line in ("password: hunter2", "password hunter2=", "pasword = hunter2", "requirepass hunter2")),
        *(f"[storage]\n{key}{URL}" for key in ("url: ", "uri = ", "backend = ", "")),
        "[my_plugin]\napi_key = hunter2",
        f'[storage]\npath = ["{URL}"]',
        f'[storage]\nurl_file = "{URL}"',
        f'[storage]\nbatch = "{URL}{"/long" * 50}"',
        f'[persistence]\nmode = "{URL}"',
        f'[cluster]\njoin = ["{URL}"]',
        f'[resp]\nlisten = "{URL}"',
        f'[node]\nadvertise = "{URL}"',
        '[resp_tls]\ncertificate = "missing"\nkey = "-----BEGIN PRIVATE KEY-----\\nhunter2"',
        '[tracing]\nexport = "otlp"\nendpoint = "ada:hunter2@collector/v1/traces"',
    ],
)
def test_errors_in_a_file_have_no_secrets(tmp_path: Path, text: str) -> None:
    (tmp_path / "node.toml").write_text(text)
    said = piped("config", "validate", str(tmp_path / "node.toml"))
    assert "node.toml:" in said
    assert "OK" not in said
    assert "hunter2" not in said


@pytest.mark.parametrize("override", ["resp.password:hunter2", "resp.password hunter2", f"storage.url:{URL}/?db=1", URL])
def test_errors_in_an_override_have_no_secrets(override: str) -> None:
    (fault,) = read_settings(None, [override]).faults
    assert "hunter2" not in fault


@pytest.mark.parametrize("name", [b"requirepass", b"TLS-Key-File-Pass", b"tls-client-key-file-pass"])
def test_slow_log_and_monitor_hide_the_secrets_in_config_set(name: bytes) -> None:
    assert redact_secrets([b"CONFIG", b"SET", name, b"hunter2"]) == [b"CONFIG", b"SET", name, b"(redacted)"]


def test_representations_have_no_secrets() -> None:
    keys = derive_keys(bytes(32), bytes(16), bytes(16), b"", b"")
    objects: Any = [read_settings(None, SECRETS), parse_servers(URL), Handshake("ada", "hunter2"), Server(URL, password="hunter2")]
    assert "hunter2" not in repr(objects)
    assert "databases=16" in repr(objects)
    assert not any(repr(key) in repr(keys) for key in (keys.dialler, keys.listener, keys.auth))


def test_log_of_an_unreachable_collector_has_no_secrets(caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        endpoint = f"http://ada:hunter2@127.0.0.1:{refusing.getsockname()[1]}/v1/traces?token=hunter2"
        OTLPExporter(endpoint, reactor=Clock(), node_id=1)  # type: ignore[arg-type]
        sender = OTLPSpanExporter(endpoint=endpoint, timeout=5)

        def end_retries() -> None:
            monkeypatch.undo()
            sender.shutdown()

        monkeypatch.setattr(caplog.handler, "flush", end_retries)
        sender.export([])
    assert "/v1/traces?(redacted)" in caplog.text
    assert "hunter2" not in caplog.text


def test_invalid_postgres_url_is_not_quoted() -> None:
    with pytest.raises(BackendError, match=r"storage\.url is invalid") as refusal:
        PostgresEngine("postgresql:///db?password=hunter2%zz", timeout_seconds=1).open()
    assert "hunter2" not in str(refusal.value)


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("redis://:p@ss/w#rd @cache/0", "redis://:(redacted)@cache/0"),
        ("https://token@collector", "https://(redacted)@collector"),
        ("https://collector?key=a@b", "https://(redacted)"),
        ("https://collector:4318/v1?key=a&b=c", "https://collector:4318/v1?key=(redacted)&b=(redacted)"),
        *((each, each) for each in ("http://collector:4318/v1", "/home/ada@corp/data", "unix:/run/cache@1.sock", "[::1]:7379", "")),
    ],
)
def test_only_the_secret_parts_of_a_value_are_masked(text: str, shown: str) -> None:
    assert masked(text) == shown
