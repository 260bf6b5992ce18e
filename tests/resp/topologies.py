"""Fixed cluster topology for command tests."""

from typing import TYPE_CHECKING

from hypercache.resp.topology import TopologyLink, TopologyNode

if TYPE_CHECKING:
    from collections.abc import Sequence


class FixedTopology:
    """A fixed list of nodes and the primary of each slot."""

    def __init__(
        self,
        own_id: int,
        nodes: Sequence[TopologyNode],
        primaries: Sequence[int],
        *,
        version: int = 1,
        links: Sequence[TopologyLink] = (),
    ) -> None:
        self.own_id = own_id
        self.primaries = primaries
        self.version = version
        self.reply_cache: dict[tuple[str, int], bytes] = {}
        self._nodes = list(nodes)
        self._links = list(links)

    def nodes(self) -> list[TopologyNode]:
        return self._nodes

    def links(self) -> list[TopologyLink]:
        return self._links

    def of(self, store: str) -> FixedTopology:
        return self
