"""No caller waits for nothing: neither for one failure after another, nor for a caller that waits for it."""

import gc
import json
import pickle
import threading
import weakref
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

import pytest
import redis

from hypercache.caching import fill
from tests.caching.support import Application, active_leases, commands, store
from tests.conftest import PATIENCE_SECONDS, free_port, wait_until

pytestmark = [pytest.mark.trial, pytest.mark.process]

CALLERS_COUNT = 20
SOON_SECONDS = 30
"""Much less than the time after which a caller with a lease of 60 s stops waiting."""


def outcome(call: Future[Any]) -> str:
    return repr(call.exception(SOON_SECONDS) or call.result())


def as_another_process(app: Application, number: int) -> Any:
    """Return a client whose calls share nothing with those of other numbers, because its options differ."""
    return app.connect(socket_timeout=PATIENCE_SECONDS + number)


def wait_for_callers(client: redis.Redis, count: int) -> None:
    """Wait until this many calls have fetched a key. One of them may have done so twice, to block."""
    wait_until(lambda: client.info("clients")["blocked_clients"] and commands(client)["hypercache.fetch"] > count)


@pytest.fixture(autouse=True)
def long_blocks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fill, "CACHED_BLOCK_SECONDS", 60)


@pytest.mark.parametrize("is_batch", [False, True])
def test_waiters_share_the_exception_and_a_later_call_tries_again(client: redis.Redis, app: Application, is_batch: bool) -> None:
    runs = []

    @(app.cached_batch if is_batch else app.cached)(ttl=60, lease=60)
    def report(ids: list[int]) -> Any:
        runs.append(1)
        wait_for_callers(client, CALLERS_COUNT)
        raise LookupError(len(runs))

    with ThreadPoolExecutor(CALLERS_COUNT) as pool:
        calls = [pool.submit(report, [1]) for _ in range(CALLERS_COUNT)]
    assert (list(map(outcome, calls)), active_leases(client)) == (["LookupError(1)"] * CALLERS_COUNT, 0)
    with ThreadPoolExecutor(2) as pool:
        assert list(map(outcome, [pool.submit(report, [1]) for _ in range(2)])) == ["LookupError(2)"] * 2


def test_waiters_share_the_error_of_the_serializer(client: redis.Redis, app: Application) -> None:
    runs = []
    function = app.cached(ttl=60, serializer=json, fail_open=False)(lambda: runs.append(1) or wait_for_callers(client, 5) or {1})
    with ThreadPoolExecutor(5) as pool:
        calls = [pool.submit(function) for _ in range(5)]
    assert ({type(each.exception()) for each in calls}, runs) == ({TypeError}, [1])


def test_exception_is_not_kept_after_its_calls(client: redis.Redis, app: Application) -> None:
    class FailureError(Exception): ...

    @app.cached(ttl=60)
    def report() -> None:
        raise FailureError

    with pytest.raises(FailureError) as caught:
        report()
    error = weakref.ref(caught.value)
    del caught
    wait_until(lambda: gc.collect() >= 0 and error() is None, SOON_SECONDS)
    assert client.dbsize() == 0


class UnpicklableError(Exception):
    def __init__(self, first: int, second: int) -> None:
        super().__init__(first + second)


@pytest.mark.parametrize("serializer", [pickle, json])
@pytest.mark.parametrize("ending", ["exception", "unpicklable exception", "unserializable result", "uncached result"])
def test_other_processes_do_not_compute_one_after_the_other(
    client: redis.Redis, app: Application, ending: str, serializer: Any
) -> None:
    runs, together = [], threading.Barrier(3, timeout=SOON_SECONDS)

    def report() -> Any:
        runs.append(1)
        if len(runs) == 1:
            wait_until(lambda: client.info("clients")["blocked_clients"] == 3)
        else:
            together.wait()
        if "exception" in ending:
            raise LookupError(7) if ending == "exception" else UnpicklableError(3, 4)
        return 7 if ending == "uncached result" else (each for each in ())

    options = {"ttl": lambda result: 0, "lease": 60, "name": "report", "serializer": serializer}
    functions = [app.cached(as_another_process(app, number), **options)(report) for number in range(4)]
    with ThreadPoolExecutor(4) as pool:
        outcomes = {outcome(call).partition(" ")[0] for call in [pool.submit(each) for each in functions]}
    is_shared = ending == "exception" and serializer is pickle
    assert (len(outcomes), len(runs), together.broken, active_leases(client)) == (1, 1 if is_shared else 4, False, 0)


def test_earlier_failure_of_another_process_is_not_raised(client: redis.Redis, app: Application) -> None:
    function = app.cached(ttl=60, lease=60)(lambda: "new")
    store(client, f"{function.key()}:hypercache-failure", b"00:" + pickle.dumps(LookupError()))
    token = client.execute_command("HYPERCACHE.FETCH", function.key(), 60_000)[2]
    with ThreadPoolExecutor(1) as pool:
        call = pool.submit(function)
        wait_for_callers(client, 2)
        client.execute_command("HYPERCACHE.RELEASE", function.key(), token)
    assert (call.result(), client.exists(function.key())) == ("new", 1)


def test_waiters_compute_together_after_a_result_that_cannot_be_serialized(client: redis.Redis, app: Application) -> None:
    runs, together = [], threading.Barrier(4, timeout=SOON_SECONDS)

    @app.cached(ttl=60, lease=60)
    def report() -> Any:
        runs.append(1)
        wait_for_callers(client, 5) if len(runs) == 1 else together.wait()
        return threading.Lock()

    with ThreadPoolExecutor(5) as pool:
        assert len(set(pool.map(lambda _: report(), range(5)))) == 5


def test_waiters_get_the_old_result_instead_of_the_exception(
    client: redis.Redis, app: Application, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(fill, "REFRESH_RETRY_SECONDS", 0)
    runs, arrived = [], set()

    @app.cached(ttl=100, stale_if_error=100, lease=60, key=lambda number: arrived.add(number))
    def report(number: int) -> str:
        runs.append(1)
        wait_until(lambda: arrived >= {0, 1, 2} and commands(client)["hypercache.fetch"] > 20)
        raise LookupError

    store(client, report.key(-1), pickle.dumps("old"), ex=100)
    with ThreadPoolExecutor(3) as pool:
        assert (list(pool.map(report, range(3))), runs) == (["old"] * 3, [1])


@pytest.mark.parametrize("where", ["one process", "two processes", "outage"])
@pytest.mark.parametrize("through", ["itself", "another function"])
def test_recursive_batches_do_not_wait_for_each_other(client: redis.Redis, app: Application, where: str, through: str) -> None:
    both, port = threading.Barrier(2, timeout=SOON_SECONDS), free_port()

    def create(number: int) -> Any:
        own = app.connect(port=port) if where == "outage" else as_another_process(app, number * (where == "two processes"))

        @app.cached_batch(own, ttl=60, lease=60, name="paths")
        def paths(ids: list[int]) -> dict[int, str]:
            if len(ids) == 2:
                both.wait()
            parents = {each: paths([each - 9]) if through == "itself" else parent(each) for each in ids if each > 9}
            return {each: f"{parents.get(each, '')}/{each}" for each in ids}

        parent = app.cached(own, ttl=60, lease=60, name="parent")(lambda each: paths([each - 9]))
        return paths

    with ThreadPoolExecutor(2) as pool:
        calls = [pool.submit(create(number), ids) for number, ids in enumerate(([10, 2], [11, 1]))]
        assert [each.result(SOON_SECONDS) for each in calls] == [{10: "{1: '/1'}/10", 2: "/2"}, {11: "{2: '/2'}/11", 1: "/1"}]


def test_calls_that_need_each_other_do_not_wait_for_each_other(client: redis.Redis, app: Application) -> None:
    both = threading.Barrier(2, timeout=SOON_SECONDS)

    @app.cached(ttl=60, lease=60, ignore="is_nested")
    def friend(number: int, is_nested: bool = False) -> int:
        if not is_nested:
            both.wait()
            friend(-number, is_nested=True)
        return number

    with ThreadPoolExecutor(2) as pool:
        assert list(pool.map(friend, [1, -1], timeout=SOON_SECONDS)) == [1, -1]


def test_batch_waits_for_a_computation_that_does_not_need_it(
    client: redis.Redis, app: Application, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(fill, "NESTED_WAIT_SECONDS", 0)
    runs = []
    rate = app.cached(ttl=60)(lambda: runs.append(1) or wait_until(lambda: client.info("clients")["blocked_clients"]))
    prices = app.cached_batch(ttl=60)(lambda ids: dict.fromkeys(ids, rate()))
    with ThreadPoolExecutor(1) as pool:
        pool.submit(rate)
        wait_until(lambda: runs)
        assert (prices([1, 2]), runs) == ({1: None, 2: None}, [1])
