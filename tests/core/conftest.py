"""Fixtures that run each table test against the Python and the compiled table."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from hypercache.core import COMPILED, REASON
from tests.core.tables import new_table

if TYPE_CHECKING:
    from hypercache.store.table import Table


@pytest.fixture(params=["python", "compiled"])
def kind(request: pytest.FixtureRequest) -> str:
    """Return the name of the table implementation."""
    if request.param == "compiled" and not COMPILED:
        pytest.skip(REASON)
    name: str = request.param
    return name


@pytest.fixture
def table(kind: str) -> Table:
    """Return an empty table."""
    return new_table(kind)
