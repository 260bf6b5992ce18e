"""The remote port needs credentials, and they must not open the cluster port."""

import time
from pathlib import Path

import pytest
from click.testing import CliRunner

from hypercache.cli import main
from hypercache.net.auth.issuing import Authority, make_authority
from tests.roles.test_validation import errors_in

OPEN = '[remote]\nlisten = "0.0.0.0:7381"\n'


def tls(section, name, more=""):
    return f'[{section}]\ncertificate = "{name}.crt"\nkey = "{name}.key"\nca = "{name}.ca"\n{more}'


@pytest.fixture(autouse=True)
def credentials(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in ("one", "two"):
        CliRunner().invoke(main, ["keygen", name])
        authority = make_authority(name, time.time())
        issued = Authority(authority).issue_remote(name, time.time())
        for suffix, data in (("ca", authority.certificate), ("crt", issued.certificate), ("key", issued.key)):
            Path(f"{name}.{suffix}").write_bytes(data)
            Path(f"{name}.{suffix}").chmod(0o600)


@pytest.mark.parametrize(
    "text",
    [
        '[remote]\nlisten = "7381"\n',
        OPEN + 'key_file = "two"\nadvertise = "east.example.org"\nrate = "10mb"\n[security]\nauth = "hmac"\nkey_file = "one"\n',
        OPEN + tls("remote_tls", "two") + tls("cluster_tls", "one"),
    ],
)
def test_valid_settings_have_no_errors(text) -> None:
    assert errors_in(text) == []


@pytest.mark.parametrize(
    ("text", "error"),
    [
        (OPEN, "without any protection; set remote.key_file"),
        (OPEN + tls("remote_tls", "two", 'clients = "none"\n'), "without any protection"),
        (OPEN + 'key_file = "missing"\n', "remote.key_file: missing is missing"),
        (OPEN + 'key_file = "one"\n[security]\nauth = "hmac"\nkey_file = "one"\n', "the other cluster could join this one"),
        (OPEN + tls("remote_tls", "one") + tls("cluster_tls", "one"), "the other cluster could join this one"),
        ('[remote]\nlisten = "7379"\n', "is where cluster.listen is already"),
        ('[remote]\nlisten = "7381"\nadvertise = "0.0.0.0"\n', "remote.advertise"),
    ],
)
def test_invalid_settings_get_one_error(text, error) -> None:
    (found,) = errors_in(text)
    assert error in found
