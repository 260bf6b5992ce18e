"""Command deltas: replaying a write's logged commands on the old value always yields the new value."""

import pytest

from hypercache.raft_stores.applier import Applier
from hypercache.resp import built_in_commands
from hypercache.resp.replies import bulks
from hypercache.store import store
from hypercache.values import decoded, encoded
from tests.changes.pipes import replay
from tests.resp.commands.types.test_types_against_redis import shown
from tests.resp.exchange import EngineClient
from tests.resp.families import FAMILIES, LATER

ALL = FAMILIES | LATER
TABLE = built_in_commands()
STATES = [(name, state) for name, family in ALL.items() for state in family.states if state]


def copies(client: EngineClient) -> dict[bytes, tuple[bytes, int]]:
    keys = client.session.store.keys()
    records = {key: client.session.store.record(key) for key in keys}
    return {key: (record.value, record.stamp) for key, record in records.items() if record is not None}


@pytest.mark.slow
@pytest.mark.parametrize(("name", "state"), STATES)
def test_replayed_delta_reproduces_the_value(name: str, state: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(store, "DELTA_VALUE_MIN_BYTES", 0)
    family = ALL[name]
    differences, told = [], 0
    for args in family.requests():
        client = EngineClient(table=TABLE)
        client.session.store.dirty = {}
        for preparation in family.preparations(state):
            client.run(*preparation)
        before = copies(client)
        client.run(*args)
        for key, (value, stamp) in copies(client).items():
            commands = client.session.store.operation_log.since(key, before[key][1], stamp) if key in before else None
            if commands and stamp != before[key][1]:
                told += 1
                made = replay(key, decoded(before[key][0]), b"".join(map(bulks, commands)))
                if made is None or encoded(made) != value:
                    differences.append(f"{args} told {key} as {commands}")
    assert not differences, "\n".join(differences)


@pytest.mark.slow
@pytest.mark.parametrize(("name", "state"), STATES)
def test_log_applier_gives_the_same_replies_as_a_client(name: str, state: str) -> None:
    family = ALL[name]
    differences = []
    for args in family.requests():
        entry = TABLE.resolve(args)
        if entry is None or not entry.logged or not entry.accepts(len(args)):
            continue
        client = EngineClient(table=TABLE)
        applier = Applier(lambda name, failure: differences.append(f"{name}: {failure!r}"))
        applier.begin(0, precedes_level_8=False)
        log = EngineClient(table=TABLE).session.store
        for preparation in [*family.preparations(state), args]:
            expected = client.run(*preparation)
            (got,) = applier.run(log, 2, [preparation])  # type: ignore[arg-type]
        if shown(family, args, got) != shown(family, args, expected):
            differences.append(f"{args}: {got!r} is not {expected!r}")
    assert not differences, "\n".join(differences)
