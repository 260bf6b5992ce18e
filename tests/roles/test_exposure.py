"""Ports that other machines can reach: which settings protect them, which warn, and which are refused."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

import pytest
from click.testing import CliRunner

from hypercache.cli import main
from hypercache.config import load_settings
from hypercache.errors import ConfigurationError
from hypercache.net.auth.handshake import CertificateIdentity
from hypercache.net.auth.issuing import Authority, make_authority
from hypercache.net.exposure import check_exposure, enforce_exposure

if TYPE_CHECKING:
    from pathlib import Path


def exposed(port: str, *overrides: str, uses_users_file: bool = True) -> list[str]:
    return check_exposure(load_settings("", [f"{port}.listen=0.0.0.0:1", *overrides]), [port], uses_users_file=uses_users_file)


@pytest.mark.parametrize("clients", ["none", "optional"])
@pytest.mark.parametrize(
    ("port", "tls"), [("resp", "resp_tls"), ("resp_cluster", "resp_tls"), ("cluster", "cluster_tls"), ("admin", "admin_tls")]
)
def test_a_server_certificate_alone_starts_with_a_warning(port: str, tls: str, clients: str) -> None:
    certificate = f"{tls}.certificate=a.pem"
    (warning,) = exposed(port, certificate, f"{tls}.clients={clients}")
    assert warning.startswith(f"{port}.listen = '0.0.0.0:1' has no authentication")
    assert exposed(port, certificate, f"{tls}.clients=require") == []
    assert exposed(port, certificate, f"{tls}.clients={clients}", "security.insecure=true") == []


@pytest.mark.parametrize("port", ["resp", "cluster", "admin"])
def test_the_refusal_does_not_recommend_a_server_certificate(port: str) -> None:
    with pytest.raises(ConfigurationError, match=f'{port}_tls.clients = "require"') as refusal:
        exposed(port)
    assert "_tls.certificate" not in str(refusal.value)


def test_the_warning_is_logged_at_start_up(log_lines: list[str]) -> None:
    enforce_exposure(load_settings("", ["resp.listen=0.0.0.0:1", "resp_tls.certificate=a.pem"]), ["resp"])
    assert "can run any command, including FLUSHALL" in log_lines[0]


def test_config_validate_warns_and_succeeds(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    issued = Authority(make_authority("ca", time.time())).issue_node(CertificateIdentity(7, 1), time.time(), hosts=["localhost"])
    (tmp_path / "a.pem").write_bytes(issued.certificate)
    (tmp_path / "a.key").write_bytes(issued.key)
    (tmp_path / "node.toml").write_text('[resp]\nlisten = "0.0.0.0:1"\n[resp_tls]\ncertificate = "a.pem"\nkey = "a.key"\n')
    result = CliRunner().invoke(main, ["config", "validate", "node.toml"])
    assert result.exit_code == 0
    assert result.stderr.startswith("warning: node.toml:2: resp.listen = '0.0.0.0:1' has no authentication")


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
        assert exposed("resp", setting) == []
    # A proxy does not read the file.
    with pytest.raises(ConfigurationError, match="without any protection"):
        exposed("resp", setting, uses_users_file=not protects)
