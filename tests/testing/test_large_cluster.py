"""Acknowledged writes survive joins, failures and a rolling restart in a large simulated cluster."""

import pytest

from .subprocesses import run_module


@pytest.mark.parametrize("size", [pytest.param(14, marks=pytest.mark.slow), pytest.param(100, marks=pytest.mark.long)])
def test_acknowledged_writes_survive_joins_failures_and_a_rolling_restart(size: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("FEW_SLOTS", "1")
    assert run_module("tests.testing.large_cluster", str(size)).endswith(" keys checked\n")
