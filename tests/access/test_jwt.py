"""The authenticator ``jwt``: the tokens that it accepts, its keys and its settings."""

from __future__ import annotations

import base64
import hmac
import json
import re
import time

import jwt
import pytest
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from twisted.internet.defer import maybeDeferred
from twisted.internet.task import Clock

from hypercache.access import Credentials, Login
from hypercache.access._factories import TokenAuthenticatorFactory, authenticator_warnings, check_authenticators
from hypercache.access._limits import ATTEMPT_SECONDS, KEYS_MAX_BYTES, KEYS_WAITERS_MAX_COUNT
from hypercache.config import load_settings
from hypercache.errors import AuthenticationError, ConfigurationError
from tests.access.tokens import AUDIENCE, ISSUER, SETTINGS, claims_with, key, key_server, key_set


class Reactor(Clock):
    """Runs the work of a thread as its next event."""

    def callInThread(self, function, *args):
        self.callLater(0, function, *args)

    callFromThread = callInThread


class Verifier:
    def __init__(self, place, *settings):
        self.clock = Reactor()
        self.settings = load_settings("", [*SETTINGS, f"jwt.keys={place}", *settings])
        self.authenticator = TokenAuthenticatorFactory().authenticator(self.settings, self.clock)

    def begin(self, token, user="default"):
        results = []
        call = maybeDeferred(self.authenticator.authenticate, Credentials(user, token.encode()))
        call.addErrback(lambda failure: failure.trap(AuthenticationError) and f"refused: {failure.value}").addBoth(results.append)
        return results

    def __call__(self, token, user="default"):
        """Return the user, the reason of the refusal, or None."""
        results = self.begin(token, user)
        if not results:
            self.clock.advance(1)
        return results[0].user if isinstance(results[0], Login) else results[0]


@pytest.fixture
def file(tmp_path):
    path = tmp_path / "keys"
    path.write_text(key_set(key("a"), key("rsa", "RS256"), key("ed", "EdDSA")))
    return path


def by_hand(header, secret=b""):
    """Return a token that the library refuses to create."""
    parts = [base64.urlsafe_b64encode(json.dumps(each).encode()).rstrip(b"=") for each in (header, claims_with())]
    signature = hmac.digest(secret, b".".join(parts), "sha256") if secret else b""
    return b".".join([*parts, base64.urlsafe_b64encode(signature).rstrip(b"=")]).decode()


@pytest.mark.parametrize("signer", [("a",), ("rsa", "RS256"), ("ed", "EdDSA")])
def test_valid_token_gives_its_user_subject_and_expiry(file, signer):
    expires = int(time.time()) + 100
    token = key(*signer).token(exp=expires, name="Zoë", aud=["other", AUDIENCE], nbf=int(time.time()) + 1, iat=expires)
    assert Verifier(file, "jwt.user_claim=name").begin(f"Bearer {token}\r\n") == [Login("Zoë", expires, "billing")]


REFUSED = {
    "expired": (lambda: key("a").token(exp=int(time.time()) - 10), "expired"),
    "not yet valid": (lambda: key("a").token(nbf=int(time.time()) + 60), "not yet valid"),
    "without exp": (lambda: key("a").token(exp=None), '"exp"'),
    "exp that is no number": (lambda: key("a").token(exp=[1]), "integer"),
    "unsigned": (lambda: by_hand({"alg": "none", "kid": "a"}), "no key verifies"),
    "signature removed": (lambda: key("a").token().rpartition(".")[0] + ".", "no key verifies"),
    "another key": (lambda: key("b").token({"kid": "a"}), "no key verifies"),
    "its own key": (lambda: key("b").token({"jwk": key("b").jwk, "kid": None}), "no key verifies"),
    "another algorithm": (lambda: key("rsa", "RS256").token({"alg": "PS256"}), "no key verifies"),
    "public key as secret": (lambda: by_hand({"alg": "HS256", "kid": "rsa"}, key("rsa", "RS256").pem.encode()), "no key verifies"),
    "another audience": (lambda: key("a").token(aud="mail"), "aud 'mail'"),
    "no audience": (lambda: key("a").token(aud=None), '"aud"'),
    "another issuer": (lambda: key("a").token(iss=f"{ISSUER}/"), f"iss '{ISSUER}/'"),
    "part of the issuer": (lambda: key("a").token(iss=ISSUER[:10]), "issuer"),
    "no issuer": (lambda: key("a").token(iss=None), '"iss"'),
    "another type": (lambda: key("a").token({"typ": "logout+jwt"}), "not for logins"),
    "no user": (lambda: key("a").token(sub=None), "no text in the claim 'sub'"),
    "default": (lambda: key("a").token(sub="default"), "only if jwt.users maps it"),
}


@pytest.mark.parametrize("case", REFUSED)
def test_token_is_refused_with_its_reason(file, case):
    token, reason = REFUSED[case]
    result = Verifier(file)(token())
    assert result.startswith("refused: ")
    assert reason in result


@pytest.mark.parametrize("password", ["secret", "", "a.b.c", "eye.of.newt"])
def test_password_that_is_no_token_is_left_to_the_next_authenticator(file, password):
    assert Verifier(file)(password) is None


def test_changed_token_never_logs_in(file):
    verify, token = Verifier(file), key("a").token()
    for position, character in enumerate(token):
        changed = token[:position] + ("A" if character != "A" else "B") + token[position + 1 :]
        assert (verify(changed) or "refused").startswith("refused"), position


@pytest.mark.parametrize(
    ("groups", "requested", "user"),
    [
        (["staff", "cn=ops,dc=org"], "default", "admin"),
        (["staff", "cn=ops,dc=org"], "reader", "reader"),
        (["staff"], "admin", "reader"),
        (["guests", "staff"], "default", "reader"),
        ("guests", "someone", "default"),
        (["admin"], "admin", "refused: jwt.users has no entry for realm.k8s.io.groups ['admin']"),
    ],
)
def test_only_mapped_values_log_in_and_the_name_chooses_among_them(file, groups, requested, user):
    users = 'jwt.users=["cn=ops,dc=org=admin", "staff = reader", "guests=default"]'
    verify = Verifier(file, "jwt.user_claim=realm.k8s.io.groups", users)
    assert verify(key("a").token(realm={"k8s.io": {"groups": groups}}), requested) == user


def test_list_of_groups_names_no_user_without_a_mapping(file):
    assert "requires jwt.users" in Verifier(file, "jwt.user_claim=groups")(key("a").token(groups=["admin"]))


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("form", ["set", "single", "pem"])
def test_keys_are_read_as_people_save_them(tmp_path, form, encoding):
    pem = "old key:\n" + key("b").pem + "\n" + key("a").pem.replace("\n", "\n  ")
    text = {"set": key_set(key("a")), "single": json.dumps(key("a").jwk, indent=2), "pem": pem}[form]
    (tmp_path / "keys").write_text(f"\n{text}", encoding, newline="\r\n")
    verify = Verifier(tmp_path / "keys")
    assert [verify(key("a").token({"kid": name})) for name in ("a", None)] == ["billing", "billing"]


UNUSABLE = {
    "empty": (lambda: "", "no public signing key"),
    "cut": (lambda: key_set(key("a"))[:-3], "Expecting"),
    "short": (lambda: key("short", "RS256", 1024).pem, "2048 bits"),
    "secret": (lambda: '{"keys": [{"kty": "oct", "k": "c2VjcmV0"}]}', "no public signing key"),
    "for encryption": (lambda: json.dumps(key("a").jwk | {"use": "enc"}), "no public signing key"),
    "unsigned": (lambda: json.dumps(key("a").jwk | {"alg": "none"}), "no public signing key"),
    "private": (lambda: key("a").private.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode(), "-pubout"),
    "discovery": (lambda: '{"jwks_uri": "https://id.example.org/keys"}', "use its jwks_uri, https://id.example.org/keys"),
}


@pytest.mark.parametrize("case", UNUSABLE)
def test_unusable_keys_prevent_the_start_but_not_later_logins(file, case):
    text, message = UNUSABLE[case]
    verify = Verifier(file)
    file.write_text(text())
    with pytest.raises(ConfigurationError, match=message):
        check_authenticators(verify.settings, {})
    verify.clock.advance(10)
    assert verify(key("a").token()) == "billing"


@pytest.mark.parametrize(
    ("setting", "message"),
    [
        ("jwt.issuer=", "needs jwt.issuer"),
        ("jwt.audience=", "needs jwt.audience"),
        ("jwt.keys=http://127.0.0.1/keys", "neither a file nor an https URL"),
        ("jwt.keys=no-such-file", "no-such-file"),
        ("jwt.users=billing", "claim value=user"),
        ("resp.authenticators=jtw", "did you mean jwt"),
    ],
)
def test_bad_setting_is_named(file, setting, message):
    with pytest.raises(ConfigurationError, match=message):
        check_authenticators(load_settings("", [*SETTINGS, f"jwt.keys={file}", setting]), {})


def test_settings_without_the_authenticator_cause_a_warning():
    counts = [len(authenticator_warnings(load_settings("", each))) for each in ([], SETTINGS, SETTINGS[1:])]
    assert counts == [0, 0, 1]


def test_new_key_works_at_once_and_a_removed_one_stops_working(file):
    verify = Verifier(file)
    file.write_text(key_set(key("a"), key("b")))
    assert [verify(key(name).token()) for name in "ab"] == ["billing", "billing"]
    file.write_text(key_set(key("b")))
    verify.clock.advance(5)
    assert "no key verifies" in verify(key("a").token())
    verify.authenticator.close()
    assert verify.clock.getDelayedCalls() == []


def test_keys_of_a_url_rotate_and_outlast_an_outage(tmp_path):
    (tmp_path / "token").write_text("own-token\n")
    with key_server(tmp_path, key_set(key("a"))) as server:
        server.status = 503
        verify = Verifier(server.url, f"jwt.keys_ca={server.ca}", f"jwt.keys_token_file={tmp_path / 'token'}")
        assert re.search("no keys yet: .*503", verify(key("a").token()))
        server.status = 200
        assert verify(key("a").token()) == "billing"
        assert server.requests[-1]["Authorization"] == "Bearer own-token"
        server.body = key_set(key("b"))
        assert verify(key("b").token()) == "billing"
        for server.status, server.body in ((500, ""), (200, "<html>"), (302, ""), (200, key_set(key("a")) + " " * KEYS_MAX_BYTES)):
            before = len(server.requests)
            verify.clock.advance(60)
            assert (len(server.requests), verify(key("b").token())) == (before + 1, "billing")
    verify.clock.advance(60)
    assert verify(key("b").token()) == "billing"


def test_keys_of_a_server_with_an_unknown_certificate_are_not_used(tmp_path):
    with key_server(tmp_path, key_set(key("a"))) as server:
        assert "CERTIFICATE_VERIFY_FAILED" in Verifier(server.url)(key("a").token())
        assert server.requests == []


def test_forged_tokens_cause_few_requests_and_few_of_them_wait(tmp_path):
    with key_server(tmp_path, key_set(key("a"))) as server:
        verify, forged = Verifier(server.url, f"jwt.keys_ca={server.ca}"), key("b").token()
        verify.clock.advance(0)
        verify(forged)
        results = [verify.begin(forged) for _ in range(100)]
        verify.clock.advance(0.9)
        assert (len(server.requests), results.count([])) == (2, KEYS_WAITERS_MAX_COUNT)
        verify.clock.advance(0.2)
        assert (len(server.requests), results.count([])) == (3, 0)


def test_all_tokens_of_a_new_key_wait_for_one_request(tmp_path):
    with key_server(tmp_path, key_set(key("a"))) as server:
        verify, token = Verifier(server.url, f"jwt.keys_ca={server.ca}"), key("b").token()
        verify.clock.advance(0)
        server.body = key_set(key("b"))
        results = [verify.begin(token) for _ in range(100)]
        verify.clock.advance(0)
        assert (len(server.requests), {each[0].user for each in results}) == (2, {"billing"})


def test_token_is_refused_before_its_attempt_ends_if_the_keys_hang(file):
    verify = Verifier(file)
    verify.clock.callInThread = lambda _: None
    results = verify.begin(key("b").token())
    verify.clock.advance(ATTEMPT_SECONDS - 0.5)
    assert "no key verifies" in results[0]


def test_key_with_an_algorithm_accepts_only_that(tmp_path):
    signer = key("rsa", "RS256")
    (tmp_path / "keys").write_text(json.dumps(signer.jwk | {"alg": "PS256"}))
    verify = Verifier(tmp_path / "keys")
    assert verify(jwt.encode(claims_with(), signer.private, "PS256")) == "billing"
    assert "no key verifies" in verify(signer.token())
