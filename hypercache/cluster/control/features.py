"""Feature gates: a cluster uses a feature only once it has committed the feature's level.

During a rolling upgrade, an older member would reject or misread data that a newer one has acknowledged, so commands that produce
such data are refused.

To gate a new feature:

1. Add a row to `FEATURES`: ``Feature("widgets", level=8)``, with the level of the next release (`hypercache.releases`).
2. Name it in ``wants`` of the commands that use it. Code that falls back to an older format tests ``name in server.unsupported``.
3. Delete the row and its uses once no cluster can run below its level.
"""

from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.listeners import Listeners
from hypercache.releases import describe_level

if TYPE_CHECKING:
    from collections.abc import Mapping

    from hypercache.cluster_state.state import ControlState


class Feature(msgspec.Struct, frozen=True):
    """A feature that members of the previous release do not support."""

    description: str  # a plural noun, for error replies
    level: int  # the feature level of the first release that has it


FEATURES: Final[Mapping[str, Feature]] = {
    "NEWER_DUMPS": Feature("dumps of a version after 14 or without a checksum", level=8),
    "LMOVEM": Feature("LMOVEM commands", level=8),
}


def unsupported_features(level: int) -> dict[str, str]:
    """Return the error reply for each feature that a cluster of this level cannot use, by feature name."""
    advice = "hypercache status shows what holds the cluster back"
    return {
        name: f"ERR {feature.description} require {describe_level(feature.level)}; {advice}"
        for name, feature in FEATURES.items()
        if feature.level > level
    }


class FeatureGate:
    """Tracks the features that the cluster cannot use. ``level`` is the committed level that this node's data directory records."""

    def __init__(self, level: int) -> None:
        self._level = level
        self.unsupported: Mapping[str, str] = unsupported_features(level)
        self.changed: Listeners[[Mapping[str, str]]] = Listeners()

    def update(self, state: ControlState) -> None:
        """Apply a new cluster state. One that is replayed from the log may be below the recorded level."""
        unsupported = unsupported_features(max(self._level, state.feature_level))
        if unsupported != self.unsupported:
            self.unsupported = unsupported
            self.changed(unsupported)
