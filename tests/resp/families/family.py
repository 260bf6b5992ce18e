"""Format of the per-type command tables that are compared with redis-server.

``|`` separates requests, ``<a b>`` expands to each of its choices, and ``''`` is an empty argument. K, L and M are keys. Unordered
replies are sorted before comparison.
"""

import msgspec

from tests.resp.data_commands import expanded, words


class Family(msgspec.Struct, frozen=True):
    """Test table for one command family.

    Attributes:
        states: setup commands by state name.
        templates: the requests to try in each state.
        reads: commands that show the resulting state.
        unordered: commands whose replies have an arbitrary order.
    """

    states: dict[str, str]
    templates: tuple[str, ...]
    reads: tuple[str, ...]
    unordered: frozenset[bytes] = frozenset()

    def preparations(self, state: str) -> list[list[bytes]]:
        """Return the requests that lead to a state."""
        return [words(line) for line in self.states[state].split("|") if line]

    def requests(self) -> list[list[bytes]]:
        """Return all requests."""
        return [words(line) for row in self.templates for template in row.split("|") for line in expanded(template)]
