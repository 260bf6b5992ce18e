"""The commands that reach the clients of other members: CLIENT and ACL LOG (docs/internals/routing.md).

Each runs on the caller's node, which validates it, and then on the others. Its reply combines theirs.
"""

from functools import partial
from typing import TYPE_CHECKING

from hypercache.errors import CommandError
from hypercache.resp.acl.log import DEFAULT_COUNT, for_reader, last_updated_ms
from hypercache.resp.arguments import is_integer
from hypercache.resp.commands.server._gathering import extend, first, gather, successful, summed, text
from hypercache.resp.commands.server.client_filters import filtered_ids
from hypercache.resp.execution.call import explain
from hypercache.resp.pubsub.tracking_commands import NO_TARGET, parse_tracking
from hypercache.resp.replies import OK, array, error, verbatim
from hypercache.resp.reply_scanner import elements

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from hypercache.resp.commands.server._gathering import Join, Send
    from hypercache.resp.contracts import OtherWorkers, RemoteClients
    from hypercache.resp.session import Session
    from hypercache.resp.table import CommandFunction, CommandTable


def extend_to_members(table: CommandTable, workers: OtherWorkers | None = None) -> None:
    """Make a table's commands reach other members. Call it before the table's first engine is created."""
    extend(
        table,
        {
            b"acl|log": partial(_run, _join_denials, (), workers),
            b"client|list": partial(_list, workers),
            b"client|kill": partial(_kill, workers),
            b"client|unblock": partial(_unblock, workers),
            b"client|pause": partial(_run, first, (), workers),
            b"client|unpause": partial(_run, first, (), workers),
            b"client|tracking": _track,
        },
    )


def _sender(session: Session, args: list[bytes], ids: Collection[int], workers: OtherWorkers | None) -> Send | None:
    """Return the function that runs a command in the other processes that it concerns; None if there are none."""
    server = session.server
    remote = server.cluster.clients
    if remote is not None and ids:
        elsewhere = [each for each in ids if each > 0 and server.clients.get(each) is None]
        return partial(remote.run, args, elsewhere) if elsewhere and remote.owners(elsewhere) else None
    # A Redis Cluster client sends these commands to each node itself.
    if remote is not None and session.settings.resp.client_scope == "cluster" and not session.clustered:
        return partial(remote.run, args, ())
    return None if workers is None else partial(workers.run, args)


def _run(
    join: Join, ids: Collection[int], workers: OtherWorkers | None, local: CommandFunction, session: Session, args: list[bytes]
) -> bytes | None:
    send = _sender(session, args, ids, workers)
    own = local(session, args)
    return own if send is None else gather(join, send, session, args, own)


def _list(workers: OtherWorkers | None, local: CommandFunction, session: Session, args: list[bytes]) -> bytes | None:
    return _run(_join_clients, filtered_ids(args[2:]), workers, local, session, args)


def _unblock(workers: OtherWorkers | None, local: CommandFunction, session: Session, args: list[bytes]) -> bytes | None:
    if not is_integer(args[2]) or session.server.clients.get(int(args[2])) is not None:
        return local(session, args)
    return _run(summed, [int(args[2])], workers, local, session, args)


def _kill(workers: OtherWorkers | None, local: CommandFunction, session: Session, args: list[bytes]) -> bytes | None:
    if len(args) > 3:
        return _run(summed, filtered_ids(args[2:]), workers, local, session, args)
    send = _sender(session, args, (), workers)
    if send is None:
        return local(session, args)
    try:
        own = local(session, args)
    except CommandError as refusal:
        own = error(refusal.line)
    return gather(_any_ok, send, session, args, own)


def _track(local: CommandFunction, session: Session, args: list[bytes]) -> bytes | None:
    """Run CLIENT TRACKING once the member of the redirect target has confirmed that it exists."""
    _, _, redirect, target = parse_tracking(session, args)
    remote = session.server.cluster.clients
    if target is not None or not redirect or remote is None:
        return local(session, args)
    if session.current_request is not args:
        return _track_at_once(remote, redirect, local, session, args)

    def found(done: Callable[[bytes], None], members: list[int], failure: str) -> None:
        client, entry = session.server.clients.get(session.client_id), session.server.table.resolve(args)
        assert entry is not None
        if client is None or not members:
            done(error(f"ERR {failure}" if failure else NO_TARGET))
            return
        client.refresh_session()
        try:
            reply = _start_tracking(members, local, session, args)
        except CommandError as refusal:
            reply = explain(session, entry, refusal)
        done(reply)

    session.later = lambda done: remote.find_target(redirect, partial(found, done))
    return None


def _track_at_once(
    remote: RemoteClients, redirect: int, local: CommandFunction, session: Session, args: list[bytes]
) -> bytes | None:
    """Run CLIENT TRACKING in a transaction, whose later reads must be tracked. Undo it if the target is missing."""
    former = session.tracking and (session.tracking.target, session.tracking.redirect, session.tracking.target_members)
    own = _start_tracking(remote.owners([redirect]), local, session, args)

    def found(done: Callable[[list[bytes], str], None], members: list[int], failure: str) -> None:
        tracking, client = session.tracking, session.server.clients.get(session.client_id)
        if client is not None and tracking is not None and tracking.redirect == redirect:
            client.refresh_session()
            if members:
                tracking.target_members = members
            elif former:
                tracking.target, tracking.redirect, tracking.target_members = former
            else:
                session.server.trackers.stop(session)
        done([], "" if members else failure or NO_TARGET.removeprefix("ERR "))

    return gather(first, lambda done: remote.find_target(redirect, partial(found, done)), session, args, own)


def _start_tracking(members: list[int], local: CommandFunction, session: Session, args: list[bytes]) -> bytes:
    reply = local(session, args)
    if session.tracking is not None:
        session.tracking.target_members = members
    return reply or OK


def _any_ok(session: Session, args: list[bytes], replies: list[bytes]) -> bytes:
    return OK if OK in replies else replies[0]


def _join_denials(session: Session, args: list[bytes], replies: list[bytes]) -> bytes:
    own, *others = replies
    if own == OK:
        return OK
    entries = [*elements(own), *(for_reader(session, entry) for each in successful(others) for entry in elements(each))]
    entries.sort(key=last_updated_ms, reverse=True)
    return array(entries[: max(0, int(args[2])) if len(args) > 2 else DEFAULT_COUNT])


def _join_clients(session: Session, args: list[bytes], replies: list[bytes]) -> bytes:
    lines = [line for each in successful(replies) for line in text(each).split("\n") if line]
    lines.sort(key=lambda line: int(line[len("id=") : line.index(" ")]))
    return verbatim(session.resp, "".join(f"{line}\n" for line in lines))
