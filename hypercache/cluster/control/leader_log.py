"""Log lines for leader changes, the loss of the Raft majority and a node's removal."""

from twisted.logger import Logger, LogLevel

from hypercache.persistence.identity import Removal

_log = Logger()


def log_removal(*, prevents_start: bool) -> Removal:
    """Log this node's removal, and return its kind. It is an error only if it keeps a node from starting."""
    level = LogLevel.critical if prevents_start else LogLevel.warn
    _log.emit(level, "this node was removed from the cluster; it can rejoin with an empty data directory")
    return Removal.AT_START if prevents_start else Removal.WHILE_RUNNING


class LeaderLog:
    """Logs each change in one node's view of the leader and of the majority, once."""

    def __init__(self) -> None:
        self._leadership: tuple[str, int] | None = None  # the leader's display name and term
        self._had_leader = False
        self._majority_lost = False

    @property
    def had_leader(self) -> bool:
        """Whether this process has ever known a leader."""
        return self._had_leader

    def update(self, leader: str, term: int, *, has_majority: bool, unreachable: str, is_planned: bool = False) -> None:
        """Apply the current view.

        Args:
            leader: the leader's display name; empty if none is known.
            term: this node's Raft term.
            has_majority: whether this node reaches a majority of the voters.
            unreachable: the display names of the voters that it does not reach.
            is_planned: none of those has failed, so a lost majority is only a warning.
        """
        before, self._leadership = self._leadership, (leader, term) if leader else None
        if leader:
            self._had_leader = True
            if self._majority_lost:
                self._majority_lost = False
                _log.info("majority restored")
            if before is None or before[1] != term:
                _log.info("leader changed: {leader} leads in term {term}", leader=leader, term=term)
            return
        if before is not None:
            _log.info("leader lost: {leader} led in term {term}", leader=before[0], term=before[1])
        # A node that is starting has not connected to the voters yet.
        if self._had_leader and not has_majority and not self._majority_lost:
            self._majority_lost = True
            _log.emit(
                LogLevel.warn if is_planned else LogLevel.error,
                "majority lost: voters {unreachable} are unreachable; this node serves no data, and cannot change the members",
                unreachable=unreachable,
            )
