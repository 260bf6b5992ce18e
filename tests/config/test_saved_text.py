"""Text encodings and line endings of input files."""

import json
from pathlib import Path

import pytest
from click.testing import CliRunner

from hypercache.cli import main
from hypercache.config import read_settings
from hypercache.config.saved_text import decoded
from hypercache.errors import ConfigurationError
from hypercache.net.auth.credentials import NodeCredential, key_line
from hypercache.net.auth.keyfile import add_key, read_keys

ENCODINGS = ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"]
ENDS = ["\n", "\r\n", "\r"]
KEY = NodeCredential("clé", 0, bytes(32), 1e9, 2e9)


@pytest.mark.parametrize("end", ENDS, ids=repr)
@pytest.mark.parametrize("encoding", ENCODINGS)
def test_settings_and_keys_are_read_however_they_were_saved(tmp_path: Path, encoding: str, end: str) -> None:
    file, keys = tmp_path / "node.toml", tmp_path / "keys"
    file.write_bytes(f'[node]{end}name = "né"{end}{end}[memory]{end}samples = 7{end}'.encode(encoding))
    reading = read_settings(str(file))
    assert not reading.faults
    assert (reading.settings.node.name, reading.settings.memory.samples) == ("né", 7)
    assert reading.origins["memory.samples"] == f"{file}:5"
    keys.write_bytes(f"# shared{end}{key_line(KEY).decode().strip()}{end}".encode(encoding))
    keys.chmod(0o600)
    assert list(read_keys(keys)[0]) == [KEY]
    assert {each.key_id for each in add_key(keys, NodeCredential("two", 0, bytes(32), 1e9, 2e9))} == {"clé", "two"}


@pytest.mark.parametrize("encoding", ENCODINGS)
def test_json_lines_and_hex_are_read_however_they_were_saved(tmp_path: Path, encoding: str) -> None:
    row = json.dumps({"name": "Heartbeat", "fields": {"node_id": 7, "timestamp": 8, "load": 9}})
    runner = CliRunner()
    clean = runner.invoke(main, ["encode"], input=f"{row}\n{row}\n".encode())
    assert clean.exit_code == 0, clean.output
    saved = tmp_path / "saved"
    saved.write_bytes(f"{row}\r\n\r\n{row}\r\n".encode(encoding))
    assert runner.invoke(main, ["encode", str(saved)]).stdout_bytes == clean.stdout_bytes
    saved.write_bytes(f"{row}\r{row}\r".encode(encoding))
    assert runner.invoke(main, ["encode", str(saved)]).stdout_bytes == clean.stdout_bytes
    saved.write_bytes(f"{clean.stdout_bytes.hex(' ')}\r\n".encode(encoding))
    assert "Heartbeat" in runner.invoke(main, ["inspect", "--hex", str(saved)]).stdout


def test_other_encoding_is_reported_in_one_line(tmp_path: Path) -> None:
    said = "line 2: invalid UTF-8; save the file as UTF-8"
    file = tmp_path / "saved"
    file.write_bytes('# settings\nname = "né"\n'.encode("cp1252"))
    assert read_settings(str(file)).faults == (f"{file}, {said}",)
    with pytest.raises(ConfigurationError) as caught:
        decoded(file.read_bytes(), "keys")
    assert str(caught.value) == f"keys, {said}"
    file.write_bytes('\n{"name": "é"}\n'.encode("cp1252"))
    refused = CliRunner().invoke(main, ["encode", str(file)])
    assert refused.output == f"Error: the input, {said}\n"
    with pytest.raises(ConfigurationError, match=r"^keys, line 1: invalid UTF-16-LE; save the file as UTF-8$"):
        decoded("né".encode("utf-16") + b"x", "keys")
    with pytest.raises(ConfigurationError, match=r"^keys, line 5001: invalid UTF-8"):
        decoded(b"# comment\r\n" * 5000 + b"\xe9\n", "keys")
