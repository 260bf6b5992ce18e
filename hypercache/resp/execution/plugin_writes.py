"""Runs the write commands of plug-ins on Raft stores, optimistically like scripts (`hypercache.resp.lua.optimistic_run`).

Concurrent proposals on the same keys would conflict, and each takes a round trip through the log. So the commands that wait for
the same keys run together and share one proposal (group commit).
"""

from collections import deque
from typing import TYPE_CHECKING

import msgspec

from hypercache.resp.execution._limits import RAFT_PLUGIN_GROUP_MAX_BYTES, RAFT_PLUGIN_GROUP_MAX_COUNT
from hypercache.resp.metadata.traits import RESTORES_DUMP
from hypercache.resp.placement import key_positions
from hypercache.resp.replies import OK, error
from hypercache.resp.session import Session, internal_session
from hypercache.values.rdb import module_code
from hypercache.values.rdb_modules import foreign_type
from hypercache.values.registry import BUILT_IN_CODE_MAX

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.resp.contracts import StoreLike
    from hypercache.resp.table import Command

    _GroupId = tuple[StoreLike, frozenset[bytes], bool]  # the store, the keys, and whether the clients are importers


def needs_draft(entry: Command, request: list[bytes]) -> bool:
    """Return True if a data command runs a plug-in's code, and so must stay out of a Raft log."""
    if RESTORES_DUMP not in entry.traits:
        return not entry.built_in
    return module_code(request[3]) > BUILT_IN_CODE_MAX or bool(foreign_type(request[3]))


class _Job(msgspec.Struct):
    """Consecutive commands of one connection."""

    session: Session
    commands: list[tuple[Command, list[bytes]]]
    done: Callable[[list[bytes]], None]
    replies: list[bytes] = msgspec.field(default_factory=list)  # for the commands that are committed


class PluginWrites:
    """A node's queues of plug-in writes."""

    def __init__(self) -> None:
        # The jobs of each group. A group has one run at a time, and exists until it has no jobs.
        self._groups: dict[_GroupId, deque[_Job]] = {}

    def submit(
        self, session: Session, entries: Sequence[Command], requests: Sequence[list[bytes]], done: Callable[[list[bytes]], None]
    ) -> None:
        """Run commands in order on the session's store. ``done`` gets their replies."""
        job = _Job(session, list(zip(entries, requests, strict=True)), done)
        keys = frozenset(request[i] for entry, request in job.commands for i in key_positions(entry, request))
        group = session.store, keys, session.import_source
        if group in self._groups:
            self._groups[group].append(job)
        else:
            self._groups[group] = deque((job,))
            self._start(group)

    def _start(self, group: _GroupId) -> None:
        jobs, (store, keys, import_source) = self._groups[group], group
        first = jobs[0].session
        drafted: list[bytes] = []

        def work(internal: Session) -> bytes:
            drafted[:] = _draft(internal, jobs)
            return OK

        def interruption() -> str:
            return next(filter(None, (job.session.interruption() for job in jobs)), "")

        def on_outcome(outcome: bytes) -> None:
            if outcome == OK:
                finished = _hand_out(drafted, jobs)
            else:
                # Any other error answers all waiting commands: each further attempt could take another timeout.
                finished = [job for job in jobs if outcome == error(job.session.interruption())] or list(jobs)
                for job in finished:
                    job.replies += [outcome] * (len(job.commands) - len(job.replies))
                remaining = [job for job in jobs if len(job.replies) < len(job.commands)]
                jobs.clear()
                jobs.extend(remaining)
            if jobs:
                self._start(group)
            else:
                del self._groups[group]
            for job in finished:
                job.done(job.replies)

        # The run has its own session, because a client may disconnect meanwhile.
        session = internal_session(first.server, store, first.last_ms)
        session.import_source, session.interruption = import_source, interruption
        assert store.log is not None, "only Raft stores have drafts"
        store.log.wait_for_retries(keys, lambda: session.server.scripting.attempt(session, {}, keys, work, on_outcome))


def _hand_out(replies: Sequence[bytes], jobs: deque[_Job]) -> list[_Job]:
    """Give replies to the first jobs. Remove and return those that are complete."""
    finished = []
    for reply in replies:
        jobs[0].replies.append(reply)
        if len(jobs[0].replies) == len(jobs[0].commands):
            finished.append(jobs.popleft())
    return finished


def _draft(internal: Session, jobs: Sequence[_Job]) -> list[bytes]:
    """Run as many waiting commands as fit into one proposal, and return their replies."""
    draft = internal.draft
    assert draft is not None, "Raft stores always use a draft"
    replies: list[bytes] = []
    size = 0
    for job in jobs:
        for entry, request in job.commands[len(job.replies) :]:
            written = len(draft.writes)
            replies.append(draft.call_plugin(job.session, entry, request))
            size += len(replies[-1]) + sum(sum(map(len, each)) for each in draft.writes[written:])
            if size >= RAFT_PLUGIN_GROUP_MAX_BYTES or len(replies) >= RAFT_PLUGIN_GROUP_MAX_COUNT:
                return replies
    return replies
