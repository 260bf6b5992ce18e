"""The commands' interface to the cluster's source and standby clusters (`hypercache.remote`)."""

from typing import TYPE_CHECKING, Final, Protocol

import msgspec

if TYPE_CHECKING:
    from collections.abc import Sequence

    from twisted.internet.defer import Deferred

IN_SYNC: Final = "in-sync"
SYNCING: Final = "syncing"
OFFLINE: Final = "offline"
FULL: Final = "full"
HELD: Final = "held"
NOT_COPIED: Final = "not-copied"

NO_SUCH_REMOTE: Final = "no such remote; HYPERCACHE.REMOTE STATUS lists them"


class RemoteReport(msgspec.Struct, frozen=True):
    """The state of one store of a remote, summed over the source's nodes."""

    name: str  # of the remote
    store: str
    role: str  # of this cluster: source or standby
    state: str
    reason: str = ""  # for the state; empty while the store is in sync or syncing
    epoch: int = 0
    lag_ms: int = 0  # the age of the oldest change that the standby has not acknowledged
    lag_keys: int = 0  # the changed keys that it has not acknowledged, and those of the slots that are syncing
    syncing_slots: int = 0
    sent_bytes: int = 0  # before compression, since the source's nodes started to send
    complete_ms: int = 0  # the Unix time up to which the standby has all writes to all stores; 0 if there is none
    blocked: str = ""  # why the standby cannot connect to the source, which a planned promotion requires; empty if it can


class Remotes(Protocol):
    """The remotes of a node's cluster. Each Deferred fails with CommandError."""

    def reports(self) -> list[RemoteReport]:
        """Describe the remotes as of about a second ago."""

    def status(self) -> Deferred[list[RemoteReport]]:
        """Like `reports`, but a source asks its nodes now."""

    def add(self, name: str, addresses: Sequence[str], stores: Sequence[str]) -> Deferred[None]:
        """Make another cluster a standby for some stores, or for all if there are none; or change a remote's addresses."""

    def promote(self, name: str) -> Deferred[None]:
        """Swap the roles without a loss."""

    def force(self, name: str) -> Deferred[tuple[int, int]]:
        """Become the source at once. The result has `RemoteReport.complete_ms` and the number of slots that were syncing."""

    def resume(self, name: str, *, is_forced: bool = False) -> Deferred[None]:
        """Let a held remote make the standby equal to the source. ``is_forced`` also erases the only copy of a former source."""

    def key_counts(self, name: str) -> Deferred[dict[str, int]]:
        """Count the keys of the pair's stores, by role."""

    def remove(self, name: str) -> Deferred[None]:
        """End the replication."""
