"""The chains of the operation log: merging, limits, and a comparison with lists of steps."""

import random
from itertools import dropwhile

import pytest

from hypercache.core._limits import OPERATION_LOG_KEY_MAX_BYTES, OPERATION_LOG_KEY_MAX_COUNT, OPERATION_LOG_MAX_BYTES
from hypercache.limits import MIB, OPERATION_LOG_STEP_BYTES
from hypercache.store.operation_log import OperationLog, encoded_command


def stamp(clock: int) -> int:
    return clock << 64 | 7


def size_of(steps: list[tuple[int, int, bytes]]) -> int:
    return sum(len(commands) + OPERATION_LOG_STEP_BYTES for *_, commands in steps)


class Model(dict[bytes, list[tuple[int, int, bytes]]]):
    """The steps of each key. The most recently changed key is last."""

    def note(self, key: bytes, follows: int, after: int, commands: bytes) -> None:
        steps = self.pop(key, [])
        steps = [*(steps if steps and steps[-1][1] == follows else ()), (follows, after, commands)]
        while size_of(steps) > OPERATION_LOG_KEY_MAX_BYTES:
            del steps[0]
        self[key] = steps
        while sum(map(size_of, self.values())) > OPERATION_LOG_MAX_BYTES:
            self.trim()

    def trim(self) -> None:
        key, steps = next(iter(self.items()))
        del steps[: (len(steps) + 1) // 2]
        if not steps:
            del self[key]


@pytest.mark.parametrize(("seed", "longest"), [(0, 10), (1, 3000), (2, MIB // 2)])
def test_random_operations_match_the_model(seed: int, longest: int) -> None:
    rng, log, model, snapshot = random.Random(seed), OperationLog(), Model(), 0
    stamps = {key: [1] for key in (b"", b"a", b"b", b"c")}
    for clock in range(2, 300):
        key, choice = rng.choice([*stamps, b"a", b"a"]), rng.random()
        follows = stamps[key][-1] if rng.random() < 0.98 else 0
        stamps[key].append(stamp(clock))
        command = rng.choice([(), [b"SET", b"\r\n*1"], (b"APPEND", b"", bytes(rng.randrange(longest)))])
        commands = encoded_command(command) * (1 if choice < 0.7 else 2)
        if choice < 0.7:
            log.note(key, follows, stamp(clock), command)
        else:
            log.note_encoded(key, follows, stamp(clock), commands)
        model.note(key, follows, stamp(clock), commands)
        if choice < 0.05:
            log.note_snapshot(snapshot := stamp(clock))
        elif choice < 0.1:
            log.trim()
            model.trim()
        elif choice > 0.997:
            log.clear()
            model.clear()
        assert (len(log), log.__sizeof__()) == (len(model), sum(map(size_of, model.values())))

        key = rng.choice([*stamps])
        first, last = rng.choice(stamps[key][-rng.choice((3, 40)) :]), rng.choice(stamps[key][-2:])
        steps = model[key] if key in model and model[key][-1][1] == last else []
        assert log.leads_to(key, last) == bool(steps)
        found = log.deltas(key, first, last, merged=False), log.deltas(key, first, last, merged=True)
        steps = list(dropwhile(lambda step, first=first: step[0] != first, steps))
        if not steps:
            assert (*found, log.commands_since(key, first, last)) == (None, None, None)
            continue
        kept = [step for step in steps if step[1] <= snapshot]
        rest = steps[len(kept) :]
        merged = [(rest[0][0], last, b"".join([step[2] for step in rest]))] if rest else []
        assert found == (steps, kept + merged)
        assert log.commands_since(key, first, last) == b"".join([step[2] for step in steps])


def test_steps_are_merged_except_where_a_snapshot_may_have_the_value() -> None:
    log = OperationLog()
    for clock, name in enumerate((b"a", b"b", b"c", b"d"), 1):
        log.note_encoded(b"k", stamp(clock), stamp(clock + 1), name)
    assert log.deltas(b"k", stamp(1), stamp(5), merged=True) == [(stamp(1), stamp(5), b"abcd")]
    log.note_snapshot(stamp(3))
    expected = [(stamp(1), stamp(2), b"a"), (stamp(2), stamp(3), b"b"), (stamp(3), stamp(5), b"cd")]
    assert log.deltas(b"k", stamp(1), stamp(5), merged=True) == expected


def test_busy_keys_keep_their_latest_steps_when_the_log_is_full() -> None:
    log, commands = OperationLog(), bytes(OPERATION_LOG_MAX_BYTES // 500)
    for clock in range(1, 100):
        for key in range(20):
            log.note_encoded(b"%d" % key, clock, clock + 1, commands)
        assert all(log.commands_since(b"%d" % key, max(1, clock - 1), clock + 1) for key in range(20))
    assert log.commands_since(b"0", 1, 100) is None


@pytest.mark.medium
def test_a_chain_at_its_limit_keeps_exactly_the_latest_steps() -> None:
    log, last = OperationLog(), 2 * OPERATION_LOG_KEY_MAX_COUNT
    for clock in range(last):
        log.note_encoded(b"k", clock, clock + 1, b"%d," % clock)
    first = last - OPERATION_LOG_KEY_MAX_COUNT
    assert log.commands_since(b"k", first - 1, last) is None
    assert log.commands_since(b"k", first, last) == b"".join([b"%d," % clock for clock in range(first, last)])


def test_decoded_steps_have_their_commands() -> None:
    log = OperationLog()
    log.note(b"k", 1, 2, [b"SET", b"*1\r\n", b""])
    log.note(b"k", 2, 3, ())
    assert [(each.follows, each.stamp, each.command) for each in log.steps(b"k", 1, 3)] == [
        (1, 2, (b"SET", b"*1\r\n", b"")),
        (2, 3, ()),
    ]
