"""Raft options derived from a node's settings."""

from typing import TYPE_CHECKING, Final

from hypercache.errors import ConfigurationError
from hypercache.raft import Options
from hypercache.raft_driver._limits import RAFT_SPARED_MAX_BYTES

if TYPE_CHECKING:
    from hypercache.config import Settings

_ELECTION_HEARTBEATS_MIN_COUNT: Final = 3
_QUIET_TICKS: Final = 3
"""Heartbeat interval of an idle leader, in ticks. Used only if the election timeout is long enough."""


def raft_options(settings: Settings) -> Options:
    """Return the Raft options. One tick is ``raft.heartbeat``. Raises ConfigurationError if the settings conflict."""
    raft = settings.raft
    election = round(raft.election / raft.heartbeat)
    if election < _ELECTION_HEARTBEATS_MIN_COUNT:
        raise ConfigurationError(
            f"raft.election = {raft.election:g} must be at least {_ELECTION_HEARTBEATS_MIN_COUNT} times "
            f"raft.heartbeat = {raft.heartbeat:g}: one late heartbeat must not cause an election"
        )
    return Options(
        election_ticks=election,
        heartbeat_ticks=_QUIET_TICKS if election >= _QUIET_TICKS * _ELECTION_HEARTBEATS_MIN_COUNT else 1,
        prompt_commits=False,
        spared_max_bytes=RAFT_SPARED_MAX_BYTES,
        lease_ticks=max(1, election * 3 // 4) if raft.lease else 0,
    )
