"""Lua's library functions on random input, compared bit for bit with valkey-server."""

from random import Random
from typing import TYPE_CHECKING

import pytest

from tests.conftest import newer_server, redis_server, seeds
from tests.resp.commands.types.test_strings_against_redis import Pair
from tests.scripting.random_calls import FAMILIES, differences, script

if TYPE_CHECKING:
    from collections.abc import Iterator


@pytest.fixture(scope="module")
def valkey_port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    with redis_server(newer_server("Valkey"), tmp_path_factory.mktemp("valkey")) as port:
        yield port


@pytest.mark.parametrize("number", seeds(1, 6))
@pytest.mark.parametrize("family", FAMILIES)
def test_library_functions_return_what_valkeys_return(valkey_port: int, family: str, number: int) -> None:
    rng, pair = Random(number), Pair(valkey_port, 2)
    calls = [FAMILIES[family](rng) for _ in range(100 if family in ("cjson", "cmsgpack") else 500)]
    expected, got = pair.both("eval", script(calls), 0)
    pair.redis.close()
    assert differences(calls, expected, got) == []
    assert not pair.ours.failures
