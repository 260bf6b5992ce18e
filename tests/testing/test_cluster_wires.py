"""Callbacks of a simulated node's earlier boot never reach a later one."""

from typing import Any

import pytest
from twisted.internet import error
from twisted.internet.defer import Deferred

from hypercache.testing.cluster.world import World


@pytest.mark.parametrize("restarts", [False, True])
def test_dial_failure_is_reported_only_to_the_boot_that_dialled(restarts: bool) -> None:
    world = World(1, [128, 128], [0.0, 0.0], ("resp.databases=1",))
    world.start()
    world.clock.advance(1.0)
    caller, called = world.hosts[1], world.hosts[2]
    called.sleep()
    failures: list[Any] = []
    dial: Deferred[Any] = world.wires.connect(caller, called, None)
    dial.addErrback(failures.append)
    world.clock.advance(0.5)
    if restarts:
        caller.die()
        caller.start()
    world.clock.advance(5.0)
    assert [failure.type for failure in failures] == ([] if restarts else [error.TimeoutError])
