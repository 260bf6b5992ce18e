"""The Lua environment and its errors, compared byte for byte with redis-server."""

import pytest

from tests.resp.commands.types.test_strings_against_redis import Pair
from tests.scripting.snippets import SNIPPETS


@pytest.mark.parametrize("resp", [2, 3])
@pytest.mark.parametrize("part", SNIPPETS)
def test_scripts_answer_as_with_redis(redis_port: int, part: str, resp: int) -> None:
    pair = Pair(redis_port, resp)
    differences = []
    for script in SNIPPETS[part]:
        # Run twice: a cached script may run in the compiled core.
        for turn in ("first", "then"):
            expected, got = pair.both("eval", script, 0)
            if expected != got:
                differences.append(f"{script}: {turn} {got!r} is not {expected!r}")
    pair.redis.close()
    assert not differences, "\n".join(differences)
    assert not pair.ours.failures
