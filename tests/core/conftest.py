"""Fixtures of the table tests."""

from typing import TYPE_CHECKING

import pytest

from tests.core.tables import new_table

if TYPE_CHECKING:
    from hypercache.core._compiled import Table


@pytest.fixture
def table() -> Table:
    """Return an empty table."""
    return new_table()
