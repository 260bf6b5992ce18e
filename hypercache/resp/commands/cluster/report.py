"""HYPERCACHE.REPORT: the admin port's `/cluster`, for tools that know only a client port."""

import json
from typing import TYPE_CHECKING, Any

from hypercache.errors import CommandError
from hypercache.resp.replies import error, text
from hypercache.resp.table import command

if TYPE_CHECKING:
    from hypercache.resp.session import Session


@command(
    "hypercache.report",
    1,
    "admin noscript loading stale no_multi allow_busy",
    "Returns the status and the health of the cluster as JSON.",
    group="server",
    since="7.0.0",
    tips="nondeterministic_output",
    complexity="O(N) for N members",
)
def report(session: Session, args: list[bytes]) -> None:
    """Reply once all members have sent their reports or timed out."""
    reports = session.server.cluster.reports
    if reports is None:
        raise CommandError("ERR this server is not in a cluster")
    session.later = lambda done: reports.collect_report(lambda cluster: done(_reply(cluster)))


def _reply(cluster: dict[str, Any] | None) -> bytes:
    return error("TRYAGAIN this node has no report of a cluster yet") if cluster is None else text(json.dumps(cluster))
