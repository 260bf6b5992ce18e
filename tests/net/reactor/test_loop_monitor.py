"""The event loop's cycles are timed, and its pauses are named by the work that causes them."""

import ctypes
import gc
import importlib.util
import os
import sys
import threading
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

from hypercache.net.reactor import _blocked_thread, _loop_monitor
from hypercache.net.reactor._loop_monitor import LoopMonitor
from hypercache.net.reactor._work_names import WORK, work_name, work_of_thread
from tests.conftest import PATIENCE_SECONDS, wait_until

GUIDE = Path(__file__).parents[3] / "docs/guide/latency.md"


@pytest.fixture
def monitor():
    found = LoopMonitor()
    gc.callbacks.append(other_callback := lambda *_: None)
    found.start({"greeter"})
    yield found
    found.stop()
    gc.callbacks.remove(other_callback)


def hold(monitor, module, step, samples=3):
    """Run one cycle in which the code of a module repeats a step, until it has been sampled."""
    end = time.monotonic() + PATIENCE_SECONDS
    names = {"__name__": module, "step": step, "is_due": lambda: len(monitor._samples) < samples and time.monotonic() < end}
    monitor.clock.begin()
    exec("while is_due(): step()", names)
    monitor.clock.end()


def sleep_uninterruptibly(fifo):
    """Sleep as on a hung disk until a FIFO has a writer. The caller of posix_spawn does, while the child opens its files."""
    libc, actions, pid = ctypes.CDLL(None), ctypes.create_string_buffer(256), ctypes.c_int()
    libc.posix_spawn_file_actions_init(actions)
    libc.posix_spawn_file_actions_addopen(actions, 0, bytes(fifo), os.O_RDONLY, 0)
    assert not libc.posix_spawnp(ctypes.byref(pid), b"true", actions, None, (ctypes.c_char_p * 2)(b"true"), None)
    os.waitpid(pid.value, 0)


def test_only_an_uninterruptible_sleep_counts_as_blocked(monitor, monkeypatch, tmp_path, log_lines):
    monkeypatch.setattr(_blocked_thread, "_CHECK_SECONDS", 0)
    monkeypatch.setattr(_blocked_thread, "_BLOCKED_CHECKS", 2)
    blocked, fifo = threading.Event(), tmp_path / "fifo"
    monitor.blocked.subscribe(blocked.set)
    hold(monitor, "greeter", lambda: time.sleep(0.05), samples=4)
    assert not blocked.is_set()
    os.mkfifo(fifo)
    threading.Thread(target=lambda: (blocked.wait(PATIENCE_SECONDS), fifo.write_bytes(b""))).start()
    monitor.clock.begin()
    sleep_uninterruptibly(fifo)
    monitor.clock.end()
    assert blocked.is_set()
    wait_until(lambda: any("does not respond, and blocks this process" in each for each in log_lines))


def test_pause_has_the_name_of_its_work_and_its_cpu_time(monitor):
    pauses = []
    monitor.paused.subscribe(pauses.append)
    hold(monitor, "hypercache.persistence.stores.saver", lambda: time.sleep(0.02))
    hold(monitor, "greeter.commands", lambda: sum(range(1_000_000)))
    blocked, busy = pauses
    assert (blocked.name, busy.name) == ("snapshot", "plugin-greeter")
    assert 2 * blocked.cpu_seconds < min(busy.cpu_seconds, blocked.seconds)
    assert monitor.pause_stats()["snapshot"] == {
        "count": 1,
        "seconds": blocked.seconds,
        "cpu_seconds": blocked.cpu_seconds,
        "slowest_seconds": blocked.seconds,
    }
    assert sum(monitor.durations().counts[12:]) == 2
    assert monitor.durations().total_ns == pytest.approx((blocked.seconds + busy.seconds) * 1e9)
    monitor.clear()
    assert (monitor.pause_stats(), monitor.longest_pause(), sum(monitor.durations().counts)) == ({}, None, 0)


@pytest.mark.medium
def test_garbage_collection_is_not_blamed_on_the_code_that_allocates(monitor):
    objects = [[] for _ in range(1_000_000)]
    # On a busy machine, the thread may not run during a collection.
    wait_until(lambda: hold(monitor, "hypercache.admin.http", gc.collect) or "garbage-collection" in monitor.pause_stats())
    assert monitor.pause_stats()["garbage-collection"]["cpu_seconds"] > 0
    del objects


def test_time_between_cycles_does_not_count(monitor):
    monitor.clock.end()
    for _ in range(3):
        monitor.clock.begin()
        began = monitor.clock.began_ns
        monitor.clock.begin()
        assert monitor.clock.began_ns == began
        monitor.clock.end()
    assert (sum(monitor.durations().counts), monitor.clock.began_ns) == (3, 0)


def test_longest_pause_is_that_of_the_last_ten_minutes(monitor, monkeypatch):
    clock = SimpleNamespace(now=0, monotonic=lambda: clock.now, monotonic_ns=lambda: clock.now * 10**9)
    monkeypatch.setattr(_loop_monitor, "time", clock)
    for clock.now, seconds in ((0, 1), (100, 5), (200, 2), (300, 3), (400, 1)):
        monitor.clock.on_pause(seconds * 10**9, 0)
    longest = []
    for clock.now in (699, 701, 901, 1001):
        longest.append(getattr(monitor.longest_pause(), "seconds", None))
    assert longest == [5, 3, 1, None]


@pytest.mark.parametrize(
    ("modules", "name"),
    [
        ("twisted.internet.base", "event-loop"),
        ("hypercache.replication.sync.job hypercache.store.store hypercache.values.rdb", "repair"),
        ("hypercache.resp.execution.call hypercache.store.eviction", "eviction-cycle"),
        ("hypercache.replication.takeover.successor", "handover"),
        ("hypercache.resp.execution.call hypercache.plugins.greeter hypercache.store.eviction", "plugin-greeter"),
    ],
)
def test_work_is_named_by_a_plug_in_or_else_by_the_innermost_module(modules, name):
    frame = SimpleNamespace(f_globals=None, f_back=None)
    for module in modules.split():
        frame = SimpleNamespace(f_globals={"__name__": module}, f_back=frame)
    assert work_name(frame, {"greeter"}) == name


def test_a_frame_that_its_thread_has_cleared_has_no_module(monkeypatch):
    monkeypatch.setattr(sys, "_current_frames", lambda: {1: SimpleNamespace(f_globals=None, f_back=None)})
    assert work_of_thread(1, ()) == "event-loop"


def test_names_have_modules_that_exist_and_are_in_the_guide():
    modules = [f"hypercache.{module}" for each in WORK.values() for module in each.split()]
    assert [each for each in modules if each not in sys.modules and importlib.util.find_spec(each) is None] == []
    assert [name for name in WORK if f"`{name}`" not in GUIDE.read_text()] == []
