from typing import TYPE_CHECKING, Any

import msgspec
import pytest
from zope.interface.verify import verifyObject

from hypercache.config import ClusterSettings, SecuritySettings, Settings, TLSSettings
from hypercache.errors import AuthenticationError, ConfigurationError
from hypercache.interfaces import IAuthProvider, IAuthProviderFactory
from hypercache.net.auth.handshake import CertificateIdentity
from hypercache.net.auth.keyfile import add_key
from hypercache.net.auth.providers import built_in_factories, provider_named
from tests.net.auth.handshakes import CLUSTER, DIALLER_ID, LISTENER_ID, NOW, handshakes, key

if TYPE_CHECKING:
    from pathlib import Path

TLS = TLSSettings(certificate="c.pem", key="k.pem", ca="ca.pem", clients="require")


def made(auth: str, tls: TLSSettings | None = None, plugins: Any = (), **security: Any) -> Any:
    settings = Settings(security=SecuritySettings(auth=auth, **security), cluster_tls=tls or TLSSettings(clients="require"))
    return provider_named(settings, DIALLER_ID, lambda: NOW, plugins)


def test_built_in_providers_are_created_by_name(tmp_path: Path) -> None:
    for factory in built_in_factories():
        assert verifyObject(IAuthProviderFactory, factory)
    add_key(tmp_path / "keys", key())
    for name in ("none", "hmac", "mtls"):
        provider = made(name, TLS, key_file=str(tmp_path / "keys"))
        assert verifyObject(IAuthProvider, provider)
        assert provider.name == name


@pytest.mark.parametrize("name", ["none", "hmac", "mtls"])
def test_peer_certificate_must_match_the_configured_cluster_id(tmp_path: Path, name: str) -> None:
    add_key(tmp_path / "keys", key())
    security = SecuritySettings(auth=name, key_file=str(tmp_path / "keys"))
    settings = Settings(security=security, cluster_tls=TLS, cluster=ClusterSettings(id=CLUSTER + 1))
    nobodys: dict[str, Any] = {"cluster_id": 0}
    _, listener = handshakes(secure=True, hello=nobodys, reply=nobodys, certificate=CertificateIdentity(CLUSTER, DIALLER_ID))
    with pytest.raises(AuthenticationError, match=r"for cluster 77, not 78$"):
        provider_named(settings, LISTENER_ID, lambda: NOW).authenticate(listener)


def test_hmac_provider_uses_the_settings(tmp_path: Path) -> None:
    path = tmp_path / "keys"
    for credential in (key("other", 6), key("own", DIALLER_ID), key("coming", DIALLER_ID, NOW + 100, NOW + 200)):
        add_key(path, credential)
    provider = made("hmac", key_file=str(path), clock_skew=100)
    assert provider.key_id() == "own"
    assert provider.authenticate(handshakes("coming")[1]).expires == NOW + 300
    with pytest.raises(AuthenticationError, match="not valid before"):
        made("hmac", key_file=str(path), clock_skew=99).authenticate(handshakes("coming")[0])
    dialler, _ = handshakes("own", secure=True)
    assert made("hmac", TLS, key_file=str(path)).authenticate(dialler).keys
    assert made("hmac", TLS, key_file=str(path), signing=False).authenticate(dialler).keys is None


@pytest.mark.parametrize(
    ("auth", "tls", "security", "told"),
    [
        ("hmac", None, {}, r"^security.auth = 'hmac' needs security.key_file; make one with: hypercache keygen FILE$"),
        ("hmac", None, {"key_file": "/none"}, r"^/none is missing; make it with: hypercache keygen /none$"),
        ("hmac", None, {"key_file": "x", "signing": False}, r"^security.signing = false requires TLS"),
        ("mtls", None, {}, r"needs cluster_tls.certificate, key and ca; make them with: hypercache certs$"),
        ("mtls", msgspec.structs.replace(TLS, ca=""), {}, r"needs cluster_tls.certificate, key and ca"),
        ("mtls", msgspec.structs.replace(TLS, clients="none"), {}, r"set cluster_tls.clients = \"require\"$"),
        ("htmac", None, {}, r"^security.auth = 'htmac' is unknown; known are: hmac, mtls, none; did you mean hmac\?$"),
    ],
)
def test_incomplete_settings_error_suggests_a_fix(auth: str, tls: TLSSettings | None, security: dict[str, Any], told: str) -> None:
    with pytest.raises(ConfigurationError, match=told):
        made(auth, tls, **security)


def test_plugin_provider_is_created_by_name_and_cannot_override_a_built_in() -> None:
    class Plugin:
        def __init__(self, name: str) -> None:
            self.name = name

        def provider(self, settings: Settings, node_id: int, wall: Any) -> Any:
            return (self.name, settings.security.auth, node_id, wall())

    plugins = [Plugin("echo"), Plugin("none")]
    assert made("echo", plugins=plugins) == ("echo", "echo", DIALLER_ID, NOW)
    assert made("none", plugins=plugins).required is False
    with pytest.raises(ConfigurationError, match="known are: echo, hmac, mtls, none"):
        made("other", plugins=plugins)
