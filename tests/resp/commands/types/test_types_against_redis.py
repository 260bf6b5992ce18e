"""Commands of every data type: replies and resulting state compared with redis-server."""

from typing import TYPE_CHECKING

import pytest

from tests.resp.commands.types.test_strings_against_redis import Pair
from tests.resp.families import FAMILIES
from tests.resp.families.newer import has_changed_since_7_0

if TYPE_CHECKING:
    from tests.resp.families.family import Family

STATES = [(name, state) for name, family in FAMILIES.items() for state in family.states]


def shown(family: Family, args: list[bytes], reply: bytes) -> bytes | list[bytes]:
    """Normalize a reply for comparison."""
    return sorted(reply.split(b"\r\n")) if args[0].lower() in family.unordered else reply


@pytest.mark.parametrize("resp", [2, 3])
@pytest.mark.parametrize(("name", "state"), STATES)
def test_every_command_in_every_state_answers_as_redis_does(redis_port: int, name: str, state: str, resp: int) -> None:
    family = FAMILIES[name]
    reads = [read.encode().split() for read in family.reads]
    pair = Pair(redis_port, resp)
    differences = []
    for args in family.requests():
        before = [[b"flushall"], *family.preparations(state)]
        for each, expected, got in pair.all([*before, args, *reads])[len(before) :]:
            # Redis 7.0 has no listpack encoding for lists and sets.
            is_new_encoding = name in ("lists", "sets") and got == b"$8\r\nlistpack\r\n"
            if is_new_encoding or has_changed_since_7_0(args, each, got):
                continue
            if shown(family, each, expected) != shown(family, each, got):
                differences.append(f"{args} → {each}: {got!r} is not {expected!r}")
                break
    pair.redis.close()
    assert not differences, "\n".join(differences)
    assert not pair.ours.failures
