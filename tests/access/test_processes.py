"""Real nodes with real clients, a server of keys, and OpenLDAP."""

import json
import os
import shutil
import socket
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
import redis
from redis.auth.token import SimpleToken
from redis.backoff import NoBackoff
from redis.credentials import CredentialProvider, StreamingCredentialProvider
from redis.retry import Retry

from tests.access.tokens import SETTINGS, key, key_server, key_set
from tests.certificates import TestAuthority
from tests.conftest import PATIENCE_SECONDS, free_port, wait_until
from tests.frameworks.installed import PACKAGES, needs_node_js
from tests.harness.processes import ProcessCluster
from tests.plugins.conftest import ROOT

pytestmark = pytest.mark.process

LIFETIME_SECONDS = 5
SLAPD = shutil.which("slapd", path=f"{os.environ['PATH']}:/usr/sbin")


class Tokens(StreamingCredentialProvider):
    """Gives redis-py the newest token."""

    def __init__(self, path):
        self.path, self.listeners = path, []

    def issue(self, signer):
        self.path.with_suffix(".new").write_text(token := signer.token(exp=int(time.time()) + LIFETIME_SECONDS))
        self.path.with_suffix(".new").replace(self.path)
        for listener in self.listeners:
            listener(SimpleToken(token, -1, 0, {"oid": "billing"}))

    def get_credentials(self):
        return (self.path.read_text(),)

    def on_next(self, callback):
        self.listeners.append(callback)

    def on_error(self, callback):
        pass

    def is_streaming(self):
        return True


def events_in(path):
    return [json.loads(line) for line in path.read_text().splitlines() if line.startswith("{")] if path.exists() else []


@pytest.mark.parametrize(
    "with_node", [pytest.param(False, marks=pytest.mark.trial), pytest.param(True, marks=[pytest.mark.ecosystem, needs_node_js])]
)
def test_clients_work_through_several_token_lifetimes_and_a_key_rotation(tmp_path, with_node):
    audit, files, tokens = tmp_path / "audit.log", TestAuthority(tmp_path / "clients").node(1), Tokens(tmp_path / "token")
    (tmp_path / "users").write_text("user default off\nuser billing on ~invoice:* +@all -@admin\n")
    tls = {"host": "127.0.0.1", "ssl": True, "ssl_ca_certs": files.ca}
    with key_server(tmp_path, key_set(key("a"))) as issuer, ExitStack() as stack:
        settings = [*SETTINGS, f"jwt.keys={issuer.url}", f"jwt.keys_ca={issuer.ca}", f"audit.file={audit}"]
        settings += [f"resp_tls.{name}={getattr(files, name)}" for name in ("certificate", "key")]
        cluster = stack.enter_context(ProcessCluster(tmp_path, *settings, tls=True))
        members = [*cluster.form(f"resp.users_file={tmp_path / 'users'}"), cluster.add(role="proxy")]
        tokens.issue(key("a"))
        clients = [stack.enter_context(each.client(credential_provider=tokens, **tls)) for each in members]
        # This client never logs in again.
        assert stack.enter_context(members[0].client(password=tokens.path.read_text(), **tls)).ping()
        ids = [each.client_id() for each in clients]
        if with_node:
            command = ["node", Path(__file__).with_name("node_redis_tokens.js"), tokens.path, files.ca]
            command += [str(each.resp_at) for each in members]
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
            node = stack.enter_context(subprocess.Popen(command, env={**os.environ, "NODE_PATH": str(PACKAGES)}, **pipes))
        began, count = time.monotonic(), 0
        while (lifetimes := (time.monotonic() - began) / LIFETIME_SECONDS) < 3:
            signer = key("a" if lifetimes < 1 else "b")
            issuer.body = key_set(key("a"), signer)
            tokens.issue(signer)
            for client in clients:
                count += 1
                assert client.incr("invoice:count") == count
            time.sleep(0.1)
        assert [each.client_id() for each in clients] == ids
        if with_node:
            output, _ = node.communicate(timeout=PATIENCE_SECONDS)
            assert (node.returncode, [int(each) > 10 for each in output.split()]) == (0, [True] * 4)
    events = events_in(audit)
    assert len({each["node"] for each in events}) == 4
    assert {(each["user"], each["subject"]) for each in events} == {("billing", "billing")}
    assert [each["event"] for each in events if each["event"] != "login"] == ["expired"]


@pytest.mark.trial
@pytest.mark.parametrize("file", ["audit.log", "/dev/stdout"])
def test_workers_share_the_audit_file_and_check_tokens(tmp_path, file):
    (tmp_path / "keys").write_text(key("a").pem)
    with ProcessCluster(tmp_path, "resp.password=secret") as cluster, ExitStack() as stack:
        stack.enter_context(cluster.add().client(password="secret")).acl_setuser("billing", enabled=True, commands=["+@all"])
        settings = (
            *SETTINGS,
            f"jwt.keys={tmp_path / 'keys'}",
            f"audit.file={tmp_path / file}",
            "proxy.workers=2",
        )
        proxy = cluster.add(*settings, role="proxy")
        audit = proxy.log if file == "/dev/stdout" else tmp_path / file
        for _ in range(4):
            assert stack.enter_context(proxy.client(password=key("a").token())).config_resetstat()
        wait_until(lambda: len(events_in(audit)) == 8, what="the events")
    assert sorted((each["event"], each["node"][-2:]) for each in events_in(audit)) == sorted(
        [(event, worker) for event in ("command", "login") for worker in ("w1", "w2")] * 2
    )


class ShortTokens(CredentialProvider):
    count = 0

    def get_credentials(self):
        self.count += 1
        return (key("a").token(exp=time.time() + 1),)


@pytest.mark.trial
@pytest.mark.parametrize(("size", "has_tls"), [(1, False), (3, False), (3, True)])
def test_expiries_repeat_no_write_and_lose_no_job(tmp_path, size, has_tls):
    (tmp_path / "keys").write_text(key("a").pem)
    settings, tls = [*SETTINGS, f"jwt.keys={tmp_path / 'keys'}", "persistence.mode=log", "persistence.fsync=always"], {}
    if has_tls:
        files = TestAuthority(tmp_path / "clients").node(1)
        settings += [f"resp_tls.{name}={getattr(files, name)}" for name in ("certificate", "key")]
        tls = {"host": "127.0.0.1", "ssl": True, "ssl_ca_certs": files.ca}

    def work(member, store):
        tokens, count = ShortTokens(), 0
        with redis.Redis(port=member.resp_at, db=store, credential_provider=tokens, retry=Retry(NoBackoff(), 9), **tls) as client:
            while tokens.count < 8:
                count += 1
                assert client.incr(f"count:{member.number}") == count
                assert client.rpush(f"jobs:{member.number}", count) == 1
                assert client.blpop(f"jobs:{member.number}", 1)[1] == b"%d" % count

    with ProcessCluster(tmp_path, *settings) as cluster, ThreadPoolExecutor(12) as pool:
        members = [*(cluster.form() if size > 1 else [cluster.add()]), cluster.add(role="proxy")]
        levels = ("async", "quorum", "raft") if size > 1 else ("async", "raft")
        with members[0].client(**tls) as admin:
            admin.acl_setuser("billing", enabled=True, commands=["+@all"], keys=["*"])
            for level in levels:
                admin.execute_command("HYPERCACHE.STORE", "CREATE", level, "LEVEL", level)
        for each in [pool.submit(work, member, level) for member in members for level in levels]:
            each.result()


@contextmanager
def open_ldap(directory):
    """Run a directory with the person alice, and yield its process and URL."""
    (directory / "db").mkdir(parents=True)
    (directory / "conf").write_text(
        "include /etc/ldap/schema/core.schema\nmodulepath /usr/lib/ldap\nmoduleload back_mdb\n"
        f"database mdb\nsuffix o=example\ndirectory {directory / 'db'}\n"
    )
    people = "dn: o=example\nobjectClass: organization\no: example\n\n"
    people += "dn: cn=alice,o=example\nobjectClass: person\ncn: alice\nsn: A\nuserPassword: wonderland\n"
    subprocess.run([SLAPD, "-T", "add", "-f", directory / "conf"], input=people.encode(), check=True, capture_output=True)
    port = free_port()

    def listens():
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen([SLAPD, "-d", "0", "-f", directory / "conf", "-h", f"ldap://127.0.0.1:{port}"]) as process:
        try:
            wait_until(listens, what="slapd")
            yield process, f"ldap://127.0.0.1:{port}"
        finally:
            process.kill()


@pytest.mark.ecosystem
@pytest.mark.skipif(not SLAPD, reason="needs OpenLDAP (Debian package slapd)")
def test_example_logs_in_against_openldap(tmp_path, monkeypatch):
    with open_ldap(tmp_path / "ldap") as (slapd, url), ProcessCluster(tmp_path, "resp.password=secret") as cluster:
        monkeypatch.setenv("PYTHONPATH", os.pathsep.join([str(ROOT), str(ROOT / "examples" / "hypercache-ldap" / "src")]))
        monkeypatch.setenv("LDAP_URL", url)
        monkeypatch.setenv("LDAP_USER_DN", "cn={user},o=example")
        monkeypatch.setenv("LDAP_USERS", "alice=reader")
        node = cluster.add("resp.authenticators=ldap")

        def logs_in(user, password):
            with node.client(password="secret", decode_responses=True, single_connection_client=True) as client:
                try:
                    return client.execute_command("AUTH", user, password) and client.acl_whoami()
                except redis.AuthenticationError:
                    return False

        with node.client(password="secret") as client:
            client.acl_setuser("reader", enabled=True, commands=["+@all"])
        assert [logs_in("alice", password) for password in ("wonderland", "wrong", "")] == ["reader", False, False]
        assert not logs_in("alice,o=example", "wonderland")
        slapd.kill()
        slapd.wait()
        assert (logs_in("alice", "wonderland"), logs_in("default", "secret")) == (False, "default")
        cluster.stop(1)
