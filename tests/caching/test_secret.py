"""The secret separates deployments, and only values with its signature are used."""

import os
import pickle
import random
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest

from hypercache import cached, cached_batch, invalidate_tags
from tests.caching.support import SECRET, Application, active_leases, commands, copy_locally
from tests.conftest import NodeProcess, wait_until

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    import redis

unpickled: list[str] = []


def record() -> Exception:
    unpickled.append("planted")
    return LookupError("planted")


class Planted:
    def __reduce__(self) -> Any:
        return record, ()


PLANTED = pickle.dumps(Planted())


@pytest.fixture(autouse=True)
def nothing_is_unpickled() -> Iterator[None]:
    unpickled.clear()
    yield
    assert not unpickled


@pytest.mark.parametrize(("variable", "argument"), [(None, None), ("", None), (" \n", None), ("set", ""), ("set", b"")])
def test_missing_secret_is_refused_at_each_use_but_not_at_import(
    monkeypatch: pytest.MonkeyPatch, variable: str | None, argument: Any
) -> None:
    monkeypatch.delenv("HYPERCACHE_SECRET") if variable is None else monkeypatch.setenv("HYPERCACHE_SECRET", variable)
    options = {"client": lambda: pytest.fail("it has connected"), "secret": argument}
    one, many = (each(ttl=1, name="f", **options)(lambda ids: {}) for each in (cached, cached_batch))
    for use in (
        one,
        one.key,
        one.invalidate,
        one.invalidate_tags,
        many,
        many.invalidate,
        lambda _: invalidate_tags("t", **options),
    ):
        with pytest.raises(ValueError, match=r"^[^\n]*pass secret= or set HYPERCACHE_SECRET$"):
            use([1])


def test_secret_is_the_same_however_it_is_given() -> None:
    forms = (None, SECRET, SECRET.encode(), f"{SECRET}\r\n")
    assert len({cached(ttl=1, name="f", secret=each)(lambda: 0).key() for each in forms}) == 1


def test_key_format_is_stable() -> None:
    assert cached(ttl=1, name="f", secret="s")(lambda number: 0).key(1) == "f:1ab45c7b99e71d0c:e54aadeaedd41139ba73fe2495111a31"


@pytest.mark.trial
@pytest.mark.process
class TestWithANode:
    def test_deployments_of_one_package_do_not_share_results(self, node: NodeProcess, client: redis.Redis, tmp_path: Path) -> None:
        (tmp_path / "shop").mkdir()
        source = "import os\nfrom hypercache import cached\n@cached(ttl=60)\ndef user(number): return os.environ['DATABASE']"
        (tmp_path / "shop" / "__init__.py").write_text(source)

        def deploy(secret: str, database: str) -> str:
            variables = os.environ | {"HYPERCACHE_URL": f"redis://{node.resp}", "HYPERCACHE_SECRET": secret, "DATABASE": database}
            command = [sys.executable, "-c", "import shop; print(shop.user(7), end='')"]
            return subprocess.check_output(command, cwd=tmp_path, env=variables, text=True)

        assert [deploy("staging", "test"), deploy("production", "real"), deploy("production", "again")] == ["test", "real", "real"]
        assert not any(b"production" in key + client.get(key) for key in client.scan_iter())

    def test_two_secrets_in_one_process_share_nothing(self, client: redis.Redis, app: Application) -> None:
        options = {"ttl": 60, "name": "f", "tags": "t", "local": 10}
        production = app.cached(secret="production", **options)(lambda: "real")
        # The lease of one does not make the other wait.
        staging = app.cached(secret="staging", **options)(lambda: production() and "test")
        assert (staging(), production()) == ("test", "real")
        copy_locally(staging), copy_locally(production)
        assert (staging.invalidate(), staging(), staging.invalidate_tags("t"), staging()) == (True, "test", 1, "test")
        assert [invalidate_tags("t", client=client, secret=each) for each in (None, "staging")] == [0, 1]
        assert (production(), production.cache_stats().computations, client.dbsize()) == ("real", 1, 1)

    def test_changed_variable_applies_to_the_next_call(self, app: Application, monkeypatch: pytest.MonkeyPatch) -> None:
        function = app.cached(ttl=60, local=10)(lambda: os.environ["HYPERCACHE_SECRET"])
        copy_locally(function)
        monkeypatch.setenv("HYPERCACHE_SECRET", "another")
        assert function() == "another"

    @pytest.mark.parametrize("seconds", [None, 1000, 150, 50], ids=["no TTL", "fresh", "stale", "expired"])
    @pytest.mark.parametrize("kind", ["pickle", "empty", "copied", "appended", "list"])
    def test_value_without_its_signature_is_replaced(self, client: redis.Redis, app: Application, kind: str, seconds: Any) -> None:
        options = {"ttl": 600, "stale": 100, "stale_if_error": 100, "background": True, "fail_open": False, "name": "f"}
        one = app.cached(**options)(lambda number: number)
        many = app.cached_batch(**options)(lambda number: {each: each for each in number})
        one(1), one(2)
        key = one.key(1)
        values = {"pickle": PLANTED, "empty": b"", "copied": client.get(one.key(2)), "appended": client.get(key) + b"."}
        for call in (lambda: one(1), lambda: many([1, 2])[1]):
            client.delete(key)
            client.rpush(key, PLANTED) if kind == "list" else client.set(key, values[kind])
            assert seconds is None or client.expire(key, seconds)
            assert (call(), client.ttl(key) > 700, client.get(key).endswith(pickle.dumps(1)), active_leases(client)) == (
                1,
                True,
                True,
                0,
            )

    def test_concurrent_callers_replace_a_value_once(self, client: redis.Redis, app: Application) -> None:
        function = app.cached(ttl=60)(lambda: wait_until(lambda: commands(client)["hypercache.fetch"] > 20) or "new")
        client.set(function.key(), PLANTED, ex=60)
        with ThreadPoolExecutor(4) as pool:
            assert (list(pool.map(lambda _: function(), range(4))), function.cache_stats().computations) == (["new"] * 4, 1)

    def test_planted_value_does_not_replace_an_exception(self, client: redis.Redis, app: Application) -> None:
        function = app.cached(ttl=100, stale_if_error=100)(lambda: 1 / 0)
        client.set(function.key(), PLANTED, ex=50)
        for _ in range(2):
            with pytest.raises(ZeroDivisionError):
                function()

    @pytest.mark.parametrize("where", ["value", "notice"])
    def test_waiter_uses_nothing_that_is_planted(self, client: redis.Redis, app: Application, where: str) -> None:
        function = app.cached(ttl=60, lease=60)(lambda: "new")
        token = client.execute_command("HYPERCACHE.FETCH", key := function.key(), 60_000)[2]
        with ThreadPoolExecutor(1) as pool:
            call = pool.submit(function)
            wait_until(lambda: client.info("clients")["blocked_clients"])
            client.mset({key: PLANTED} if where == "value" else {f"{key}:hypercache-failure": b"00::" + PLANTED})
            client.execute_command("HYPERCACHE.RELEASE", key, token)
        assert (call.result(), function(), function.cache_stats().computations) == ("new", "new", 1)

    def test_serializer_reads_only_what_it_has_written_for_the_key(self, client: redis.Redis) -> None:
        rng, read = random.Random(1), []
        serializer = SimpleNamespace(
            dumps=lambda value: b"result %d" % value, loads=lambda data: read.append(data) or int(data[7:])
        )
        own, other = (
            cached(client, ttl=60, name="f", serializer=serializer, local=10, fail_open=False, secret=secret)(function)
            for secret, function in (("own", lambda number: number), ("other", lambda number: number + 100))
        )
        for _ in range(150):
            number, another = rng.sample(range(5), 2)
            own(another), other(number)
            data = bytearray(client.get(own.key(number)) or b"result 9")
            data[rng.randrange(len(data))] ^= 1 << rng.randrange(8)
            changes = [data, data[: rng.randrange(len(data))], client.get(own.key(another)), client.get(other.key(number))]
            client.set(own.key(number), bytes(rng.choice(changes) or b""), ex=rng.choice([None, 60]))
            read.clear()
            assert (own(number), own(number), set(read) <= {b"result %d" % number}) == (number, number, True)

    def test_node_does_not_take_the_variable_for_a_setting(self, tmp_path: Path) -> None:
        process = NodeProcess(tmp_path, "--resp", "0", "--listen", "0", "--admin", "off")
        try:
            assert "HYPERCACHE_SECRET" not in process.wait_ready().log.read_text()
        finally:
            process.kill()
