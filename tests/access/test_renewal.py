"""The Python client, `cached`, the Django backend and the command line renew their tokens.

The quick tests replace a token by one for another user, which CLIENT LIST shows. In the trials, tokens really expire.
"""

import asyncio
import json
import os
import signal
import subprocess
import sys
import threading
import time
from contextlib import contextmanager
from functools import cache
from itertools import count
from pathlib import Path

import pytest
import pytest_twisted
import redis
import redis.asyncio
from click.testing import CliRunner
from twisted.internet.defer import Deferred
from twisted.internet.task import deferLater

from hypercache.caching import TokenProvider, cached
from hypercache.caching._tokens import TokenError, TokenSource
from hypercache.caching.clients import resolve
from hypercache.cli.main import main
from hypercache.client import Client
from hypercache.errors import ConfigurationError, UnreachableError
from hypercache.net.reactor.interfaces import installed_reactor
from hypercache.transfer.connection import Connection, Server, pack
from hypercache.transfer.notifications.subscription import ANY_DATABASE, TRACKING, StaleKeys, Subscription
from tests.access.tokens import SETTINGS, key
from tests.conftest import PATIENCE_SECONDS, program, redis_server, wait_until
from tests.frameworks.installed import PYTHON, needs_python
from tests.harness.processes import ProcessCluster

LIFETIME_SECONDS = 5
HYPERCACHE = Path(sys.executable).with_name("hypercache")


class Node:
    """A node that accepts tokens for the users first and second, and a file with a token."""

    def __init__(self, cluster, directory):
        (directory / "keys").write_text(key("a").pem)
        (directory / "users").write_text("user first on ~* &* +@all\nuser second on ~* &* +@all\n")
        self.audit, self.file = directory / "audit", directory / "token"
        self.settings = (*SETTINGS, f"jwt.keys={directory / 'keys'}", "resp.password=secret", f"audit.file={self.audit}")
        self.settings += ("jwt.users=first=first,second=second,nobody=nobody",)
        self.member = cluster.add(*self.settings, f"resp.users_file={directory / 'users'}")
        self.url = f"redis://127.0.0.1:{self.member.resp_at}"
        self.admin = self.member.client(password="secret")

    def issue(self, user="first", seconds=3600):
        token = key("a").token(sub=user, exp=int(time.time()) + seconds)
        self.file.with_suffix(".new").write_text(f"{token}\n")
        self.file.with_suffix(".new").replace(self.file)
        return token

    def ids(self, user):
        return {each["id"] for each in self.admin.client_list() if each["user"] == user}

    def expiries(self):
        return sum(json.loads(line)["event"] == "expired" for line in self.audit.read_text().splitlines())

    @contextmanager
    def issuing(self):
        """Keep issuing short tokens. Yield a function that returns whether two have expired since its first call."""
        ended, began = threading.Event(), cache(time.monotonic)

        def run():
            while not ended.wait(0.5):
                self.issue(seconds=LIFETIME_SECONDS)

        self.issue(seconds=LIFETIME_SECONDS)
        (thread := threading.Thread(target=run)).start()
        try:
            yield lambda: time.monotonic() > began() + 2.2 * LIFETIME_SECONDS
        finally:
            ended.set()
            thread.join()


@contextmanager
def started(directory):
    directory.mkdir(exist_ok=True)
    with ProcessCluster(directory) as cluster:
        node = Node(cluster, directory)
        node.cluster = cluster
        with node.admin:
            yield node


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    with started(tmp_path_factory.mktemp("tokens")) as node:
        yield node


@pytest.fixture
def node(shared, monkeypatch):
    monkeypatch.setattr("hypercache.caching._tokens._FILE_MAX_SECONDS", 0.02)
    for user in ("first", "second"):
        shared.admin.client_kill_filter(user=user)
    shared.admin.flushall()
    shared.issue()
    return shared


@pytest.fixture
def own_node(tmp_path):
    with started(tmp_path / "own") as node:
        yield node


async def until(condition):
    deadline = time.monotonic() + PATIENCE_SECONDS
    while not condition():
        assert time.monotonic() < deadline
        await deferLater(installed_reactor(), 0.01)


# Sources


def test_callback_is_called_after_half_of_the_remaining_life_and_outlasts_its_failures(caplog):
    now, tokens = [0.0], [key("a").token(exp=time.time() + 100), OSError("down"), None, "opaque"]

    def callback():
        if isinstance(result := tokens.pop(0), Exception):
            raise result
        return result

    source = TokenSource(callback, lambda: now[0])
    first = source.current()
    for now[0], expected, left in ((20, first, 3), (51, first, 2), (51.5, first, 2), (52, first, 1), (53, "opaque", 0)):
        assert (source.current(), len(tokens)) == (expected, left)
    assert (source.due_at, len(caplog.records), first in caplog.text) == (113, 2, False)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_token_file_is_read_as_people_save_it(tmp_path, encoding):
    (tmp_path / "token").write_text(" abc\n\n", encoding, newline="\r\n")
    assert TokenSource(tmp_path / "token").current() == "abc"


@pytest.mark.parametrize(("text", "message"), [(None, "No such file"), ("", "on one line"), ("a\nb", "on one line")])
def test_unusable_token_file_is_named(tmp_path, text, message):
    if text is not None:
        (tmp_path / "token").write_text(text)
    with pytest.raises(TokenError, match=f"token gives no token: .*{message}"):
        TokenSource(tmp_path / "token").current()


@pytest.mark.parametrize(
    "options",
    [
        {"token_file": "a", "password": "b"},
        {"token_file": "a", "token_callback": str},
        {"token_callback": "a"},
        {"token_file": key("a").token()},
    ],
)
def test_client_refuses_ambiguous_credentials(options):
    with pytest.raises(ConfigurationError) as raised:
        Client("127.0.0.1:1", **options)
    assert "eyJ" not in str(raised.value)


# The Python client


@pytest.mark.process
@pytest.mark.parametrize("kind", ["file", "callback"])
@pytest_twisted.ensureDeferred
async def test_all_connections_of_the_client_log_in_again(node, monkeypatch, kind):
    monkeypatch.setattr("hypercache.caching._tokens._CALLBACK_MAX_SECONDS", 0.02)
    monkeypatch.setattr("hypercache.client._renewal.renewal_delay", lambda _: 0.02)

    async def callback():
        return await deferLater(installed_reactor(), 0, node.file.read_text)

    async with Client(node.url, **{"token_file": node.file} if kind == "file" else {"token_callback": callback}) as client:
        messages = []
        await client.subscribe("news", lambda _, message: messages.append(message))
        job, entries = client.execute("BLPOP", "jobs", 0), client.execute("XREAD", "BLOCK", 0, "STREAMS", "log", "$")
        async with client.transaction("stock") as transaction:
            await until(lambda: len(node.ids("first")) == 5)
            ids = node.ids("first")
            node.issue("second")
            await until(lambda: node.ids("second") == ids)
            transaction.set("stock", 1)
        node.admin.rpush("jobs", "a")
        node.admin.xadd("log", {"b": "c"}, "1-1")
        node.admin.publish("news", "d")
        assert (await job, await entries) == ([b"jobs", b"a"], {b"log": [[b"1-1", [b"b", b"c"]]]})
        await until(lambda: messages == [b"d"])


@pytest.mark.process
@pytest_twisted.ensureDeferred
async def test_command_that_blocks_in_parts_keeps_its_timeout_and_misses_no_entry(node, monkeypatch):
    added = []

    def delay(_):
        # The connection is between two parts.
        if node.admin.exists("log") and len(added) < 3:
            added.append(len(added) == 2 and node.admin.xadd("log", {"new": 1}, "2-0"))
        return 0.02

    monkeypatch.setattr("hypercache.client._renewal.renewal_delay", delay)
    async with Client(node.url, token_file=node.file) as client:
        began = time.monotonic()
        assert await client.execute("BLMPOP", 0.1, 1, "jobs", "LEFT") is None
        assert await client.execute("WAIT", 5, 100) == 0
        assert time.monotonic() - began > 0.15
        node.admin.xadd("log", {"old": 1}, "1-0")
        assert await client.execute("XREAD", "BLOCK", 9000, "STREAMS", "log", "$") == {b"log": [[b"2-0", [b"new", b"1"]]]}


@pytest.mark.process
@pytest_twisted.ensureDeferred
async def test_client_keeps_its_login_after_a_refused_token_and_names_a_failing_source(node, caplog):
    async with Client(node.url, token_file=node.file) as client:
        identity = await client.execute("CLIENT", "ID")
        node.issue("nobody")
        await until(lambda: "was refused" in caplog.text)
        assert await client.execute("CLIENT", "ID") == identity
    async with Client(node.url, token_callback=Deferred, timeout=0.2) as client:
        with pytest.raises(UnreachableError):
            await client.get("a")
    async with Client(node.url, token_file=node.file.with_name("missing")) as client:
        with pytest.raises(UnreachableError, match="missing gives no token"):
            await client.get("a")


@pytest.mark.process
@pytest.mark.trial
@pytest_twisted.ensureDeferred
async def test_client_outlasts_its_tokens(own_node):
    with own_node.issuing() as is_over:
        async with Client(own_node.url, token_file=own_node.file, near_cache=10) as client:
            messages = []
            await client.subscribe("news", lambda _, message: messages.append(int(message)))
            job, number = client.execute("BLPOP", "jobs", 0), 0
            while not is_over():
                number += 1
                assert await client.execute("INCR", "count") == number
                await client.execute("PUBLISH", "news", number)
            await client.execute("RPUSH", "jobs", "a")
            assert await job == [b"jobs", b"a"]
            await until(lambda: messages == list(range(1, number + 1)))
    assert own_node.expiries() == 0


# cached and Django


@pytest.mark.process
@pytest.mark.parametrize("url", ["redis://127.0.0.1:{}", "redis+sentinel://anyone@127.0.0.1:{}/mymaster"])
def test_default_client_and_the_local_tier_log_in_again(node, monkeypatch, url):
    monkeypatch.setenv("HYPERCACHE_URL", url.format(node.member.resp_at))
    monkeypatch.setenv("HYPERCACHE_TOKEN_FILE", str(node.file))
    numbers = count()
    function = cached(ttl=60, local=10, fail_open=False, name="number", secret="test")(lambda: next(numbers))

    def tracking(user):
        return function() == 0 and {
            each["id"] for each in node.admin.client_list() if each["user"] == user and "t" in each["flags"]
        }

    wait_until(lambda: tracking("first"))
    ids, own = tracking("first"), resolve(None).client_id()
    node.issue("second")
    wait_until(lambda: tracking("second") == ids)
    assert (resolve(None).client_id(), str(own) in node.ids("second")) == (own, True)


@pytest.mark.process
@pytest.mark.parametrize("is_async", [False, True])
def test_call_whose_connection_is_closed_goes_on_with_the_current_token(node, is_async):
    name = cached(ttl=60, name="slow", secret="test", key=lambda: 1)(lambda: None).key()
    _, _, lease = node.admin.execute_command("HYPERCACHE.FETCH", name, 60_000)
    provider, results = TokenProvider(node.file.read_text), []

    async def call_async():
        async with redis.asyncio.Redis.from_url(node.url, credential_provider=provider) as client:

            @cached(client, ttl=60, fail_open=False, name="slow", secret="test", key=lambda: 1)
            async def function():
                return "computed"

            results.append(await function())

    def call():
        with redis.Redis.from_url(node.url, credential_provider=provider) as client:
            results.append(cached(client, ttl=60, fail_open=False, name="slow", secret="test", key=lambda: 1)(lambda: "computed")())

    def blocked():
        return {each["id"] for each in node.admin.client_list() if "b" in each["flags"]}

    (thread := threading.Thread(target=(lambda: asyncio.run(call_async())) if is_async else call)).start()
    wait_until(lambda: blocked() or results)
    assert not results
    node.admin.client_kill_filter(user="first")
    node.admin.execute_command("HYPERCACHE.RELEASE", name, lease)
    thread.join()
    assert results == ["computed"]


@pytest.mark.process
@pytest.mark.ecosystem
@needs_python
def test_django_outlasts_its_tokens(own_node):
    command = [PYTHON, Path(__file__).with_name("django_tokens.py"), own_node.url, own_node.file]
    environment = {**os.environ, "PYTHONPATH": str(Path(__file__).parents[2])}
    with own_node.issuing() as is_over, subprocess.Popen(command, env=environment, stdin=subprocess.PIPE) as process:
        wait_until(is_over)
    assert (process.returncode, own_node.expiries()) == (0, 0)


# The command line


@pytest.mark.process
def test_connection_logs_in_again_while_idle_and_within_a_pipeline_but_not_in_a_transaction(node, caplog):
    with Connection(Server(node.url, tokens=TokenSource(node.file))) as connection:
        ids = node.ids("first")
        connection.send(pack("INCR", "a") * 3)
        for user in ("second", "first"):
            node.issue(user)
            wait_until(lambda user=user: node.ids(user) == ids)
            connection.send(pack("INCR", "a"))
        assert connection.replies(5) == [1, 2, 3, 4, 5]

        connection.call("MULTI")
        token = node.issue("second")
        wait_until(lambda: connection.server.tokens.current() == token)
        connection.call("INCR", "a")
        assert (connection.call("EXEC"), connection.call("ACL", "WHOAMI")) == ([6], b"second")

        node.issue("nobody")
        wait_until(lambda: "was refused" in caplog.text)
        assert connection.call("ACL", "WHOAMI") == b"second"


@pytest.mark.process
def test_subscription_of_an_import_logs_in_again(node):
    stale = StaleKeys()
    subscription = Subscription(Connection(Server(node.url, tokens=TokenSource(node.file))), [TRACKING], stale)
    ids = node.ids("first")
    node.issue("second")
    wait_until(lambda: node.ids("second") == ids)
    node.admin.set("a", 1)
    subscription.catch_up()
    subscription.close()
    assert stale.take(9) == [(ANY_DATABASE, b"a")]


@pytest.mark.process
@pytest.mark.parametrize("command", ["status", "top --count=2 --interval=0.1", "rebalance", "backup {}/b", "export {}/e.rdb"])
def test_commands_take_a_token_file(node, tmp_path, command):
    result = CliRunner().invoke(main, [*command.format(tmp_path).split(), f"--url={node.url}", f"--token-file={node.file}"])
    assert result.exit_code == 0, result.output


@pytest.mark.process
def test_login_with_a_token_file_causes_no_denial(node):
    start = node.audit.stat().st_size if node.audit.exists() else 0
    with Connection(Server(node.url, tokens=TokenSource(node.file))) as connection:
        connection.call("SCRIPT", "FLUSH")
    wait_until(lambda: node.audit.exists() and b"script|flush" in node.audit.read_bytes()[start:])
    assert b'"denied"' not in node.audit.read_bytes()[start:]


@pytest.mark.process
def test_variable_serves_only_the_cluster_and_yields_to_a_password(node):
    def run(*arguments):
        return CliRunner().invoke(main, arguments, env={"HYPERCACHE_TOKEN_FILE": str(node.file)}).output

    compare = "compare", f"--url={node.url}", f"--from={node.url}"
    assert "requires a password" in run(*compare)
    assert "requires a password" not in run(*compare, f"--from-token-file={node.file}")
    wrong = node.url.replace("//", "//:wrong@")
    assert "WRONGPASS" in run("status", f"--url={wrong}")
    assert "either a password in the URL or --token-file" in run("status", f"--url={wrong}", f"--token-file={node.file}")
    assert "the token has expired, so put it in a file" in run("status", f"--url={wrong.replace('wrong', node.issue(seconds=-9))}")


@contextmanager
def following(source, target, *options):
    command = [HYPERCACHE, "import", "--follow", *options]
    source.set("count", -1)
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
        try:
            wait_until(lambda: process.poll() is not None or target.admin.get("count") == b"-1")
            # SIGTERM interrupts the first copy, so wait for a change that follows it.
            source.incr("count")
            wait_until(lambda: process.poll() is not None or target.admin.get("count") == b"0")
            yield process
        finally:
            process.kill()


@pytest.mark.process
@pytest.mark.trial
@pytest.mark.parametrize("changes", ["psync", "tracking", "events"])
def test_import_outlasts_its_tokens(own_node, tmp_path, changes):
    # This user accepts any token.
    rules = ["--user", "importer", "on", "nopass", "~*", "&*", "+@all", "--notify-keyspace-events", "EA"]
    with redis_server(program("redis-server", "redis-server"), tmp_path, *rules) as port, redis.Redis(port=port) as source:
        options = [f"--from=redis://importer@127.0.0.1:{port}", f"--from-token-file={own_node.file}", f"--changes={changes}"]
        options += [f"--url={own_node.url}", f"--token-file={own_node.file}"]
        with own_node.issuing() as is_over, following(source, own_node, *options) as process:
            while not is_over():
                source.incr("count")
                time.sleep(0.001)
            process.send_signal(signal.SIGTERM)
            output, _ = process.communicate(timeout=PATIENCE_SECONDS)
        assert (process.returncode, "started again" in output) == (0, False), output
        assert (own_node.admin.get("count"), own_node.expiries()) == (source.get("count"), 0)


@pytest.mark.process
@pytest.mark.trial
def test_removal_outlasts_its_token(tmp_path, monkeypatch):
    monkeypatch.setenv("HYPERCACHE_REPLICATION_REPLICAS", "1")
    monkeypatch.setenv("HYPERCACHE_REPLICATION_REBALANCE_RATE", "64kb")
    with started(tmp_path) as node, node.issuing():
        node.cluster.add(*node.settings, "node.name=leaving")
        wait_until(lambda: len((status := node.member.page("/status"))["ring"]) == 2 and status["plan"] is None)
        for number in range(300):
            node.admin.set(number, os.urandom(10_000))
        result = CliRunner().invoke(main, ["node", "remove", "leaving", "-y", f"--url={node.url}", f"--token-file={node.file}"])
        assert (result.output.strip(), node.expiries() > 0) == ("removed leaving", True)
        assert len(node.member.page("/status")["members"]) == 1


@pytest.mark.process
@pytest.mark.trial
def test_import_with_a_fixed_token_says_that_it_has_expired(own_node, redis_port):
    url = own_node.url.replace("//", f"//:{own_node.issue(seconds=LIFETIME_SECONDS)}@")
    with (
        redis.Redis(port=redis_port) as source,
        following(source, own_node, f"--from=127.0.0.1:{redis_port}", f"--url={url}") as process,
    ):
        output, _ = process.communicate(timeout=PATIENCE_SECONDS)
    assert (process.returncode, "the token has expired" in output, "no node" in output) == (1, True, False), output
