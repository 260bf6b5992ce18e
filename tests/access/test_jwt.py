"""The authenticator ``jwt``: the tokens that it accepts, its keys and its settings."""

import base64
import hmac
import json
import re
import ssl
import time
import tomllib
from pathlib import Path

import jwt
import pytest
from click.testing import CliRunner
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from twisted.internet.defer import maybeDeferred
from twisted.internet.task import Clock

from hypercache._tasks import NEXT_ITERATION_SECONDS
from hypercache.access import Credentials, Login
from hypercache.access._factories import PYJWT_MIN_VERSION, TokenAuthenticatorFactory, authenticator_warnings, check_authenticators
from hypercache.access._limits import ATTEMPT_SECONDS, KEYS_MAX_BYTES, KEYS_WAITERS_MAX_COUNT
from hypercache.cli import main
from hypercache.config import load_settings, read_settings
from hypercache.config.sections import masked_settings
from hypercache.config.toml import as_toml
from hypercache.errors import AuthenticationError, ConfigurationError
from hypercache.net.exposure import check_exposure
from hypercache.transfer.connection import Server
from tests.access.tokens import AUDIENCE, ISSUER, SETTINGS, certificate_of_plain_ca, claims_with, key, key_server, key_set


class Reactor(Clock):
    """Runs the work of a thread as its next event."""

    def callInThread(self, function, *args):
        self.callLater(0, function, *args)

    callFromThread = callInThread

    def advance(self, amount):
        """Also run the next iteration, in which the tokens resume that have waited for keys."""
        super().advance(amount)
        super().advance(NEXT_ITERATION_SECONDS)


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


@pytest.fixture(autouse=True)
def data_dir(tmp_path, monkeypatch):
    """The default data directory."""
    monkeypatch.chdir(tmp_path)
    (path := tmp_path / "hypercache-data").mkdir()
    return path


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
    assert Verifier(file, "jwt.user_claim=name", "jwt.users=Zoë=Zoë").begin(f"Bearer {token}\r\n") == [
        Login("Zoë", expires, "billing")
    ]


def signed(algorithm, private):
    """Return a token with any algorithm name."""
    content = by_hand({"alg": algorithm}).removesuffix(".")
    return f"{content}.{base64.urlsafe_b64encode(private.sign(content.encode())).rstrip(b'=').decode()}"


@pytest.mark.parametrize("declared", [{}, {"alg": "EdDSA"}, {"alg": "Ed25519"}])
def test_ed25519_key_verifies_both_names_of_its_algorithm(file, declared):
    signer = key("ed", "EdDSA")
    file.write_text(json.dumps({"keys": [signer.jwk | declared]}))
    verify = Verifier(file)
    assert [verify(signed(name, signer.private)) for name in ("Ed25519", "EdDSA")] == ["billing"] * 2
    assert "no key verifies" in verify(signed("Ed448", signer.private))
    assert "no key verifies" in verify(signed("Ed25519", key("other", "EdDSA").private))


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
    "audience in an object": (lambda: key("a").token(aud={AUDIENCE: 1}), "not in jwt.audience"),
    "another client": (lambda: key("a").token(aud=None, client_id="mail"), "client_id 'mail'"),
    "client with another audience": (lambda: key("a").token(aud="mail", client_id=AUDIENCE), "aud 'mail'"),
    "client with an empty audience": (lambda: key("a").token(aud=[], client_id=AUDIENCE), "aud []"),
    "another issuer": (lambda: key("a").token(iss=f"{ISSUER}/"), f"iss '{ISSUER}/'"),
    "part of the issuer": (lambda: key("a").token(iss=ISSUER[:10]), "issuer"),
    "no issuer": (lambda: key("a").token(iss=None), '"iss"'),
    "another type": (lambda: key("a").token({"typ": "logout+jwt"}), "not for logins"),
    "no user": (lambda: key("a").token(sub=None), "no text in the claim 'sub'"),
    "default": (lambda: key("a").token(sub="default"), "jwt.users has no entry"),
    "administrator": (lambda: key("a").token(sub="admin"), "jwt.users has no entry"),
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


@pytest.mark.parametrize("section", ["jwt", "jwt.staff"])
@pytest.mark.parametrize("users", ["", "users = []", 'users = ""', 'users = " , "', 'users = [" "]', 'users = ["="]'])
def test_issuer_without_a_mapping_is_refused_with_one_line(file, section, users):
    text = f'[resp]\nauthenticators = "jwt"\n[{section}]\nissuer = "sso"\naudience = "cache"\nkeys = "{file}"\n{users}'
    Path("node.toml").write_text(text)
    result = CliRunner().invoke(main, ["config", "validate", "node.toml"])
    (line,) = result.output.splitlines()
    assert (result.exit_code, f"{section}.users" in line) == (1, True)


def test_authenticator_does_not_protect_a_port_whose_default_user_is_open(file):
    settings = load_settings("", [*SETTINGS, f"jwt.keys={file}", "resp.listen=0.0.0.0:6379"])
    with pytest.raises(ConfigurationError, match=r"resp\.listen"):
        check_exposure(settings, ["resp"])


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
    assert verify(jwt.encode(claims_with(), jwt.Key.load(signer.private, "PS256"))) == "billing"
    assert "no key verifies" in verify(signer.token())


# The formats of providers


@pytest.mark.parametrize(
    ("claim", "value", "user"),
    [
        ("scope", "openid cache:read", "reader"),
        ("scp", "cache:read  cache:admin", "admin"),
        ("scp", ["cache:read"], "reader"),
        ("scope", "all of it", "whole"),
        ("scope", "openid cache:reader", "refused"),
        ("sub", "someone cache:admin", "refused"),
    ],
)
def test_only_scopes_are_split_at_spaces(file, claim, value, user):
    verify = Verifier(file, f"jwt.user_claim={claim}", "jwt.users=cache:admin=admin,cache:read=reader,all of it=whole")
    assert verify(key("a").token(**{claim: value})).partition(":")[0] == user


def test_client_id_stands_for_a_missing_audience(file):
    assert Verifier(file)(key("a").token(aud=None, client_id=AUDIENCE, token_use="access")) == "billing"


def test_spiffe_bundle_gives_only_its_keys_for_tokens(file):
    keys = [key("b").jwk | {"use": "x509-svid", "x5c": ["AA=="]}, key("a").jwk | {"use": "jwt-svid"}]
    file.write_text(json.dumps({"keys": keys, "spiffe_refresh_hint": 300}))
    verify = Verifier(file, "jwt.users=spiffe://example.org/billing=billing")
    assert verify(key("a").token(sub="spiffe://example.org/billing")) == "billing"
    assert "no key verifies" in verify(key("b").token(sub="spiffe://example.org/billing"))


@pytest.mark.parametrize(
    ("claim", "flags", "is_accepted"),
    [
        ("email", {"email_verified": False}, False),
        ("email", {"email_verified": "false"}, False),
        ("https://example.org/email", {"https://example.org/email_verified": False}, False),
        ("https://example.org/email", {"email_verified": False}, False),
        ("email", {"email_verified": True}, True),
        ("email", {"email_verified": "true"}, True),
        ("email", {}, True),
        ("sub", {"email_verified": False}, True),
    ],
)
def test_unverified_address_names_no_user(file, claim, flags, is_accepted):
    verify = Verifier(file, f"jwt.user_claim={claim}", "jwt.users=ada@example.org=admin")
    result = verify(key("a").token(**{claim: "ada@example.org"}, **flags))
    assert result == "admin" if is_accepted else "email_verified" in result


@pytest.mark.parametrize("encoding", ["utf-8", "latin-1", "utf-16"])
def test_ca_bundle_may_have_any_comment(tmp_path, encoding):
    with key_server(tmp_path, key_set(key("a"))) as server:
        (tmp_path / "bundle").write_text(f"# Autorité racine\n{Path(server.ca).read_text()}# é", encoding, newline="\r\n")
        assert Verifier(server.url, "jwt.keys_ca=bundle")(key("a").token()) == "billing"
        (tmp_path / "bundle").write_text("# Autorité racine\n", encoding)
        with pytest.raises(ConfigurationError, match="holds no certificate in PEM"):
            Verifier(server.url, "jwt.keys_ca=bundle")


def test_ca_needs_no_key_usage_with_the_defaults_of_python_3_13(tmp_path, monkeypatch):
    create = ssl.create_default_context

    def strict(**arguments):
        context = create(**arguments)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

    monkeypatch.setattr(ssl, "create_default_context", strict)
    with key_server(tmp_path, key_set(key("a")), certificate=certificate_of_plain_ca(tmp_path)) as server:
        assert Verifier(server.url, f"jwt.keys_ca={server.ca}")(key("a").token()) == "billing"
        assert not Server("", server.ca).tls_context().verify_flags & ssl.VERIFY_X509_STRICT


@pytest.mark.parametrize("version", ["2.10.0", "2.9.1", "1.7.1"])
def test_older_library_prevents_the_start(file, monkeypatch, version):
    monkeypatch.setattr(jwt, "__version__", version)
    with pytest.raises(ConfigurationError, match=f"or later, but found {version}"):
        Verifier(file)


def test_required_version_is_that_of_the_extra():
    extras = tomllib.loads((Path(__file__).parents[2] / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    assert extras["jwt"] == ["PyJWT>={}.{}".format(*PYJWT_MIN_VERSION)]


# Saved and withdrawn keys


@pytest.fixture
def provider(tmp_path):
    """A provider whose key an earlier process has read."""
    with key_server(tmp_path, key_set(key("a"))) as server:
        server.start = lambda *settings: Verifier(server.url, f"jwt.keys_ca={server.ca}", *settings)
        assert server.start()(key("a").token()) == "billing"
        yield server


def test_keys_and_their_age_outlast_a_restart_during_an_outage(provider):
    provider.status, restarted_at = 503, time.time()
    verify = provider.start()
    assert verify(key("a").token()) == "billing"
    assert verify.authenticator.issuers[ISSUER].keys.read_at < restarted_at


def test_saved_keys_serve_only_their_issuer_and_source(provider, data_dir):
    (saved,) = data_dir.iterdir()
    assert provider.start("jwt.issuer=other")(key("a").token(iss="other")) == "billing"
    (others,) = set(data_dir.iterdir()) - {saved}
    others.write_bytes(saved.read_bytes())
    provider.status = 503
    assert "no keys yet" in provider.start("jwt.issuer=other")(key("a").token(iss="other"))
    assert "no keys yet" in provider.start(f"jwt.keys={provider.url}/other")(key("a").token())


def test_key_that_was_removed_during_a_stop_is_never_accepted(provider):
    provider.body = key_set(key("b"))
    assert "no key verifies" in provider.start()(key("a").token())


@pytest.mark.parametrize("damage", [b"", b'{"origin": "', b"[]", b"\xff"])
def test_damaged_saved_keys_are_ignored_and_replaced(provider, data_dir, damage):
    next(data_dir.iterdir()).write_bytes(damage)
    assert provider.start()(key("a").token()) == "billing"
    provider.status = 503
    assert provider.start()(key("a").token()) == "billing"


def test_failed_write_leaves_no_removed_key_on_disk(provider, data_dir, monkeypatch):
    def fail(_):
        raise OSError(28, "No space left on device")

    provider.body = key_set(key("b"))
    monkeypatch.setattr("os.fsync", fail)
    assert provider.start()(key("b").token()) == "billing"
    assert list(data_dir.iterdir()) == []


def test_keys_work_without_a_data_directory(provider):
    assert provider.start("node.data_dir=missing")(key("a").token()) == "billing"


@pytest.mark.parametrize("keys", [[], None, [key("a").jwk | {"use": "enc"}], [key("a").jwk | {"use": "x509-svid"}]])
def test_set_without_signing_keys_withdraws_them_also_after_a_restart(provider, file, keys):
    verifiers = provider.start(), Verifier(file)
    assert [each(key("a").token()) for each in verifiers] == ["billing", "billing"]
    file.write_text(text := json.dumps({"keys": keys}))
    provider.body = text
    for each in verifiers:
        each.clock.advance(60)
    provider.status = 503
    for each in (*verifiers, provider.start(), Verifier(file)):
        assert each(key("a").token()) == "refused: the key set of jwt.keys is empty"


@pytest.mark.parametrize("body", ["", "{}", '{"error": "busy"}', '{"keys": {}}', '{"keys": [1]}', "[]"])
def test_response_that_is_no_key_set_withdraws_nothing(provider, body):
    provider.body = body
    assert provider.start()(key("a").token()) == "billing"


# Several issuers

STAFF = ("jwt.staff.issuer=sso", "jwt.staff.audience=tools", "jwt.staff.user_claim=groups", "jwt.staff.users=ops=admin")


def test_each_issuer_has_its_own_keys_audience_and_mapping(file, tmp_path):
    (tmp_path / "staff").write_text(key("b").pem)
    verify = Verifier(file, *STAFF, "jwt.staff.keys=staff", "jwt.users=billing=billing")
    staff = {"iss": "sso", "aud": "tools", "groups": ["ops"]}
    assert [verify(key("a").token()), verify(key("b").token(**staff))] == ["billing", "admin"]
    assert "no key verifies" in verify(key("a").token(**staff))
    assert "no key verifies" in verify(key("b").token())
    assert "jwt.staff.audience" in verify(key("b").token(**staff | {"aud": AUDIENCE}))
    assert "jwt.staff.users has no entry" in verify(key("b").token(**staff | {"groups": ["billing"]}))
    assert "jwt.users has no entry" in verify(key("a").token(sub="ops"))


def test_issuer_that_is_down_does_not_affect_another(file, provider):
    provider.status = 503
    verify = Verifier(file, *STAFF, f"jwt.staff.keys={provider.url}", f"jwt.staff.keys_ca={provider.ca}")
    assert verify.begin(key("a").token())[0].user == "billing"


@pytest.mark.parametrize(
    ("setting", "message"),
    [
        ("jwt.staff.keys=", "needs jwt.staff.keys"),
        (f"jwt.staff.issuer={ISSUER}", "jwt.staff.issuer equals jwt.issuer"),
        ("jwt.staff.users=ops", "jwt.staff.users: 'ops'"),
        ("jwt.staff.user=ops=admin", "did you mean jwt.staff.users"),
        ("jwt.keys.issuer=x", "unknown setting"),
    ],
)
def test_bad_setting_of_a_further_issuer_is_named(file, setting, message):
    with pytest.raises(ConfigurationError, match=message):
        Verifier(file, *STAFF, f"jwt.staff.keys={file}", setting)


def test_further_issuers_come_from_every_source_and_are_shown(file, tmp_path):
    (tmp_path / "node.toml").write_text(
        f'[resp]\nauthenticators = "jwt"\n[jwt.Single-Sign-On]\nissuer = "old"\nusers = "a=b"\nkeys = "{file}"\n'
        '[jwt]\npods = {issuer = "k8s", audience = ["a"], users = ["a=b"], keys = "https://127.0.0.1/?secret=hidden"}\n'
    )
    environment = {"HYPERCACHE_JWT_SINGLE_SIGN_ON_ISSUER": "sso", "HYPERCACHE_JWT_PODS_USER_CLAIM": "pod"}
    reading = read_settings("node.toml", ["jwt.single_sign_on.audience=a,b"], environment=environment)
    assert (reading.faults, reading.remarks) == ((), ())
    issuers = TokenAuthenticatorFactory().authenticator(reading.settings, Reactor()).issuers
    assert {name: each.mapping.claim for name, each in issuers.items()} == {"sso": "sub", "k8s": "pod"}
    assert dict(load_settings(as_toml(reading.settings)).jwt.sections) == dict(reading.settings.jwt.sections)
    assert "hidden" not in as_toml(masked_settings(reading.settings)) + repr(reading.settings)


def test_new_settings_keep_the_keys_of_an_unchanged_source_only(provider, data_dir):
    verify = provider.start()
    verify.clock.advance(0)
    provider.status = 503
    next(data_dir.iterdir()).unlink()
    verify.authenticator.configure(provider.start("jwt.users=billing=reader").settings.jwt)
    assert verify(key("a").token()) == "reader"
    verify.authenticator.configure(provider.start(f"jwt.keys={provider.url}/other").settings.jwt)
    assert "no keys yet" in verify(key("a").token())
    verify.authenticator.close()
    assert verify.clock.getDelayedCalls() == []
