"""Process tuning: monotonic time, signals, garbage collection and malloc."""

import gc
import platform
import signal
import subprocess
import sys
import time
from typing import TYPE_CHECKING

import pytest
from twisted.internet.epollreactor import EPollReactor
from twisted.logger import LogLevel, capturedLogs

from hypercache.roles.process import tuning
from hypercache.roles.process.tuning import gc_paused, stop_once, use_monotonic_clock

if TYPE_CHECKING:
    from collections.abc import Iterator


@pytest.fixture
def reactor() -> Iterator[EPollReactor]:
    reactor = EPollReactor()
    yield reactor
    reactor.removeAll()


def test_a_step_of_the_wall_clock_neither_stops_timers_nor_fires_them(
    reactor: EPollReactor, monkeypatch: pytest.MonkeyPatch
) -> None:
    clocks = {"wall": 1_800_000_000.0, "boot": 50.0}
    monkeypatch.setattr(tuning, "seconds_by", lambda clock, offset: offset + time.clock_gettime(clock))
    monkeypatch.setattr(time, "time", lambda: clocks["wall"])
    monkeypatch.setattr(time, "clock_gettime", lambda clock: clocks["boot"])
    monkeypatch.setattr(reactor, "seconds", time.time)
    fired: list[str] = []
    reactor.callLater(2, fired.append, "scheduled before")
    use_monotonic_clock(reactor)
    reactor.callLater(1, fired.append, "a second")
    for step in (-86_400, 2 * 86_400):
        clocks["wall"] += step
        reactor.runUntilCurrent()
        assert not fired
    clocks["boot"] += 1.5
    reactor.runUntilCurrent()
    assert fired == ["a second"]
    clocks["boot"] += 1
    reactor.runUntilCurrent()
    assert fired == ["a second", "scheduled before"]


def test_steady_time_continues_from_reactor_time_using_the_boot_clock(reactor: EPollReactor) -> None:
    reactor.seconds = lambda: 1000.0  # type: ignore[method-assign]
    before = time.clock_gettime(time.CLOCK_BOOTTIME)
    use_monotonic_clock(reactor)
    first, second = reactor.seconds(), reactor.seconds()
    assert 1000.0 < first <= second <= 1000.0 + time.clock_gettime(time.CLOCK_BOOTTIME) - before


def test_another_signal_while_it_stops_is_no_error(reactor: EPollReactor) -> None:
    stop_once(reactor)
    reactor.callWhenRunning(reactor.sigInt, signal.SIGINT)
    reactor.callWhenRunning(reactor.sigTerm, signal.SIGTERM)
    with capturedLogs() as events:
        reactor.run(installSignalHandlers=False)
    assert [event for event in events if event["log_level"] > LogLevel.warn] == []


def test_garbage_is_collected_again_once_everything_is_imported() -> None:
    with pytest.raises(SystemExit), gc_paused():
        assert not gc.isenabled()
        raise SystemExit
    assert gc.isenabled()


def test_no_collection_visits_many_objects_while_long_lived_ones_are_added(monkeypatch: pytest.MonkeyPatch) -> None:
    visited: list[int] = []

    def count_visited(phase: str, info: dict[str, int]) -> None:
        if phase == "start":
            visited.append(sum(len(gc.get_objects(generation)) for generation in range(info["generation"] + 1)))

    thresholds = gc.get_threshold()
    monkeypatch.setattr(gc, "freeze", lambda: None)
    tuning.tune_garbage_collection()
    gc.callbacks.append(count_visited)
    try:
        kept: list[list[int]] = [[] for _ in range(500_000)]
    finally:
        gc.callbacks.remove(count_visited)
        gc.set_threshold(*thresholds)
    assert 0 < max(visited) < len(kept) / 10


FAULTS_OF_COPIES = """
import resource, sys
from hypercache.roles.process.tuning import keep_free_memory
if sys.argv[1] == "keeps":
    keep_free_memory()
before = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
for _ in range(20):
    copies = [b"v" * 1_000_000 for _ in range(6)]
    del copies
print(resource.getrusage(resource.RUSAGE_SELF).ru_minflt - before)
"""


@pytest.mark.medium
@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="it is about glibc's allocator")
def test_copies_of_large_values_reuse_freed_memory() -> None:
    keeps, plain = (int(subprocess.check_output([sys.executable, "-c", FAULTS_OF_COPIES, how])) for how in ("keeps", "plain"))
    assert 5 * keeps < plain


def test_start_does_not_visit_the_loaded_data(monkeypatch: pytest.MonkeyPatch) -> None:
    generations: list[int] = []
    monkeypatch.setattr(gc, "collect", lambda generation=2: generations.append(generation))
    for name in ("freeze", "set_threshold"):
        monkeypatch.setattr(gc, name, lambda *_: None)
    tuning.tune_garbage_collection()
    assert generations == [1]
