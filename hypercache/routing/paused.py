"""Retries of the commands that were under way when a CLIENT PAUSE began."""

from typing import TYPE_CHECKING

from hypercache.resp.execution.failover import DISCONNECTED
from hypercache.resp.execution.pause import is_paused
from hypercache.routing.forwarding import refuse

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.resp.session import Session
    from hypercache.routing.forwarding import CommandTask


def extend_if_paused(session: Session, tasks: list[CommandTask], deadline: float) -> None:
    """Give a client's commands a new deadline if they are paused, so that the pause does not count against their timeout."""
    if _are_paused(session, tasks):
        for task in tasks:
            task.sink.deadline = deadline


def hold_if_paused(session: Session, tasks: list[CommandTask], retry_later: Callable[[Session, list[CommandTask]], None]) -> bool:
    """Return False if a client's commands may be retried now. Otherwise they wait, or fail if the client has disconnected."""
    if not _are_paused(session, tasks):
        return False
    session.note_delay()
    if session.closing:
        refuse(tasks, DISCONNECTED)
    else:
        retry_later(session, tasks)
    return True


def _are_paused(session: Session, tasks: list[CommandTask]) -> bool:
    return bool(session.client_id and session.server.halts) and any(is_paused(session, each.entry, each.request) for each in tasks)
