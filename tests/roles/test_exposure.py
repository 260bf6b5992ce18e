"""Ports that other machines can reach: which settings protect them, and which are refused."""

import time
from typing import TYPE_CHECKING

import pytest
from click.testing import CliRunner

from hypercache.cli import main
from hypercache.config import load_settings
from hypercache.errors import ConfigurationError
from hypercache.net.auth.handshake import CertificateIdentity
from hypercache.net.auth.issuing import Authority, make_authority
from hypercache.net.exposure import check_exposure

if TYPE_CHECKING:
    from pathlib import Path


def exposed(port: str, *overrides: str, uses_users_file: bool = True) -> None:
    check_exposure(load_settings("", [f"{port}.listen=0.0.0.0:1", *overrides]), [port], uses_users_file=uses_users_file)


@pytest.mark.parametrize("clients", ["none", "optional"])
@pytest.mark.parametrize(
    ("port", "tls"), [("resp", "resp_tls"), ("resp_cluster", "resp_tls"), ("cluster", "cluster_tls"), ("remote", "remote_tls")]
)
def test_a_server_certificate_is_no_login(port: str, tls: str, clients: str) -> None:
    certificate = f"{tls}.certificate=a.pem"
    with pytest.raises(ConfigurationError, match=f"^{port}.listen = '0.0.0.0:1' can be reached from other machines"):
        exposed(port, certificate, f"{tls}.clients={clients}")
    exposed(port, certificate, f"{tls}.clients=require")
    exposed(port, certificate, f"{tls}.clients={clients}", "security.insecure=true")


@pytest.mark.parametrize(
    "setting",
    [
        *(f"resp.listen={each}" for each in ("[::]:1", "*:1", "cache.example:1", "tcp6:1", "systemd:domain=INET:index=0", "ssl:1")),
        "resp.listen=tcp:1:interface=127.0.0.1:interface=0.0.0.0",
        "resp.authenticators=jwt",
    ],
)
def test_no_form_of_the_address_and_no_authenticator_opens_the_default_user(setting: str) -> None:
    with pytest.raises(ConfigurationError, match="without any protection"):
        exposed("resp", "resp_tls.certificate=a.pem", setting)


def test_a_password_protects_despite_nopass_in_the_users_file(tmp_path: Path) -> None:
    (tmp_path / "users").write_text("user default on nopass ~* +@all")
    with pytest.raises(ConfigurationError, match="without any protection"):
        exposed("resp", f"resp.users_file={tmp_path / 'users'}")
    exposed("resp", "resp.password=secret", f"resp.users_file={tmp_path / 'users'}")


def test_an_empty_password_file_is_no_login(tmp_path: Path) -> None:
    (tmp_path / "password").write_text("\n")
    with pytest.raises(ConfigurationError, match="password"):
        exposed("resp", "resp_tls.certificate=a.pem", f"resp.password_file={tmp_path / 'password'}")


@pytest.mark.parametrize("port", ["resp", "cluster"])
def test_the_refusal_does_not_recommend_a_server_certificate(port: str) -> None:
    with pytest.raises(ConfigurationError, match=f'{port}_tls.clients = "require"') as refusal:
        exposed(port)
    assert "_tls.certificate" not in str(refusal.value)


def test_config_validate_refuses_a_tls_port_without_a_login(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    issued = Authority(make_authority("ca", time.time())).issue_node(CertificateIdentity(7, 1), time.time(), hosts=["localhost"])
    (tmp_path / "a.pem").write_bytes(issued.certificate)
    (tmp_path / "a.key").write_bytes(issued.key)
    (tmp_path / "node.toml").write_text('[resp]\nlisten = "0.0.0.0:1"\n[resp_tls]\ncertificate = "a.pem"\nkey = "a.key"\n')
    result = CliRunner().invoke(main, ["config", "validate", "node.toml"])
    assert result.exit_code == 1
    assert "node.toml:2: resp.listen = '0.0.0.0:1' can be reached from other machines" in result.output


@pytest.mark.parametrize(
    ("line", "protects"),
    [
        ("user default off", True),
        ("user default on >secret ~* +@all", True),
        ("user default on nopass ~* +@all", False),
        ("user other on >secret", False),
    ],
)
def test_a_users_file_protects_a_node_if_it_closes_the_default_user(tmp_path: Path, line: str, protects: bool) -> None:
    (tmp_path / "users").write_text(line)
    setting = f"resp.users_file={tmp_path / 'users'}"
    if protects:
        exposed("resp", setting)
    # A proxy does not read the file.
    with pytest.raises(ConfigurationError, match="without any protection"):
        exposed("resp", setting, uses_users_file=not protects)
