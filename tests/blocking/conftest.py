"""The fixture that runs a test by every route."""

import pytest

from hypercache.resp.execution import blocking
from tests.blocking.routes import ROUTES

QUICK_ROUTES = ("one node", "unsharded proxy")


@pytest.fixture
def no_sweeps(monkeypatch: pytest.MonkeyPatch) -> None:
    """Turn off the periodic recheck, which would hide a missed notification."""
    monkeypatch.setattr(blocking, "BLOCKED_SLICE_SECONDS", 1000.0)
    monkeypatch.setattr(blocking, "SUBSCRIPTION_SECONDS", 2000.0)


def _marked(*routes: str) -> list[object]:
    return [each if each in QUICK_ROUTES else pytest.param(each, marks=pytest.mark.slow) for each in routes]


@pytest.fixture(params=_marked(*ROUTES))
def any_route(request: pytest.FixtureRequest, no_sweeps: None) -> str:
    """The name of a route. The test builds the cluster, because scripts must return to the greenlet that has built it."""
    return str(request.param)
