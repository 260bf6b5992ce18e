"""The issuers of tokens on real nodes and proxies: restarts, health and reloads."""

import signal
from urllib.request import urlopen

import pytest
import redis
from click.testing import CliRunner

from hypercache.admin._tokens import key_problems
from hypercache.cli.doctor import doctor
from tests.access.tokens import AUDIENCE, ISSUER, SETTINGS, key, key_server, key_set
from tests.conftest import wait_until
from tests.harness.processes import ProcessCluster

USERS = """\
user billing on ~* +@all -@dangerous
user reader on ~* +@all -@admin +role
user viewer on ~* +@read
user retired off +@all
"""


def user_of(member, token):
    with member.client(password=token, decode_responses=True) as client:
        try:
            return client.acl_whoami()
        except redis.AuthenticationError:
            return None


def findings(member):
    return CliRunner().invoke(doctor, [f"--admin=127.0.0.1:{member.admin_at}"]).output


@pytest.fixture
def cluster(tmp_path):
    (tmp_path / "users").write_text(USERS)
    with ProcessCluster(tmp_path, f"resp.users_file={tmp_path / 'users'}") as cluster:
        yield cluster


@pytest.mark.process
@pytest.mark.parametrize("role", ["node", pytest.param("proxy", marks=pytest.mark.trial)])
def test_member_restarts_during_an_outage_and_is_ready_only_with_keys(cluster, tmp_path, role):
    with key_server(tmp_path, key_set(key("a"))) as provider:
        if role == "proxy":
            cluster.add()
        member = cluster.add(*SETTINGS, f"jwt.keys={provider.url}", f"jwt.keys_ca={provider.ca}", role=role)
        wait_until(member.is_ready)
        provider.status = 503
        cluster.stop(member.number)
        cluster.start(member.number)
        wait_until(member.is_ready)
        assert user_of(member, key("a").token()) == "billing"
        wait_until(lambda: "cannot read jwt.keys; its keys are " in findings(member))
        with urlopen(f"http://127.0.0.1:{member.admin_at}/metrics") as response:
            assert b'hypercache_token_keys_age_seconds{issuer="jwt"} ' in response.read()

        cluster.stop(member.number)
        next((member.directory / "data").glob("token-keys-*")).unlink()
        cluster.start(member.number)
        wait_until(lambda: "no keys for tokens from jwt.keys" in str(member.page("/health/ready")))
        provider.status = 200
        wait_until(member.is_ready)


@pytest.mark.process
@pytest.mark.parametrize("workers", [0, pytest.param(2, marks=pytest.mark.trial)])
def test_mapping_and_issuers_reload_unless_a_mapping_is_missing(cluster, tmp_path, monkeypatch, workers):
    for name in "ab":
        (tmp_path / name).write_text(key(name).pem)
    config, audit = tmp_path / "node.toml", tmp_path / "audit"
    base = f'[resp]\nauthenticators = "jwt"\n[jwt]\nissuer = "{ISSUER}"\naudience = "{AUDIENCE}"\nkeys = "{tmp_path / "a"}"\n'
    base = f'[audit]\nfile = "{audit}"\n{base}'
    staff = f'[jwt.staff]\nissuer = "sso"\naudience = "{AUDIENCE}"\nkeys = "{tmp_path / "b"}"\nusers = ["ada=admin"]\n'
    config.write_text(f'{base}users = ["billing=billing"]\n')
    first = cluster.add() if workers else None
    monkeypatch.setenv("HYPERCACHE_CONFIG", str(config))
    member = cluster.add(f"proxy.workers={workers}", role="proxy") if workers else cluster.add()
    tokens = key("a").token(), key("a").token(sub="admin"), key("b").token(iss="sso", sub="ada")

    def reload(text, users):
        config.write_text(text)
        member.process.send_signal(signal.SIGHUP)
        wait_until(lambda: [user_of(member, each) for each in tokens * 2] == users * 2)

    with (first or member).client() as client:
        client.execute_command("ACL", "SETUSER", "admin", "on", "+acl|whoami", "(+config|set)")

    reload(f'{base}users = ["billing=reader"]\n{staff}', ["reader", None, "admin"])
    reload(base, ["reader", None, "admin"])
    wait_until(lambda: "jwt.users is required" in member.log.read_text())
    assert user_of(member, tokens[1]) is None
    wait_until(lambda: '"event":"reload","reason":"the settings are invalid","outcome":"failed"' in audit.read_text())
    reload(f'{base}users = ["billing=billing"]\n', ["billing", None, None])
    assert "restart is required" not in member.log.read_text()


@pytest.mark.parametrize(
    ("state", "expected"),
    [
        ({}, []),
        ({"failure": "503"}, [(False, "n1 cannot read jwt.keys; its keys are 1 min 10 s old")]),
        ({"failure": "503", "age_seconds": 7200}, [(True, "n1 cannot read jwt.keys; its keys are 2 h 0 min old")]),
        ({"age_seconds": 7200}, [(True, "n1 cannot read jwt.keys; its keys are 2 h 0 min old")]),
        ({"keys": 0}, [(True, "n1 refuses the tokens of jwt.issuer, because the key set is empty")]),
    ],
)
def test_health_has_the_age_of_keys_that_cannot_be_read(state, expected):
    issuer = {"keys": 1, "age_seconds": 70, "has_read": True, "failure": ""} | state
    assert [each[:2] for each in key_problems("n1", {"token_issuers": {"jwt": issuer}})] == expected
