"""The commands that cover all workers of a proxy (docs/internals/workers.md).

Each runs on the client's worker, which validates it, and then on the others. Its reply combines theirs. A transaction cannot wait:
there a command takes effect on all workers too, but its reply covers only the client's worker.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from hypercache.errors import CommandError
from hypercache.resp.commands.server.summed_info import has_sums, summed_info
from hypercache.resp.execution.call import explain
from hypercache.resp.pubsub.tracking_commands import NO_TARGET, parse_tracking
from hypercache.resp.replies import OK, array, error, integer, verbatim
from hypercache.resp.reply_scanner import elements, text_of

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.resp.contracts import OtherWorkers
    from hypercache.resp.session import Session
    from hypercache.resp.table import CommandFunction, CommandTable

    Join = Callable[[Session, list[bytes], list[bytes]], bytes]
    """Takes the session, the request and the replies, of which the first is that of the client's worker."""

_SLOWLOG_DEFAULT_COUNT: Final = 10


def extend_to_workers(table: CommandTable, workers: OtherWorkers) -> None:
    """Make a worker's commands cover the other workers. Call it before the table's first engine is created."""
    wrappers: dict[bytes, Callable[..., bytes | None]] = {
        b"client|list": partial(_query, _join_clients),
        b"client|kill": _kill,
        b"client|unblock": partial(_change, _sum),
        b"client|pause": partial(_change, _first),
        b"client|unpause": partial(_change, _first),
        b"client|tracking": _track,
        b"config|set": _configure,
        b"config|resetstat": _reset_stats,
        b"info": _info,
        b"slowlog|get": partial(_query, _join_slow_logs),
        b"slowlog|len": partial(_query, _sum),
        b"slowlog|reset": partial(_change, _first),
    }
    for name, wrapper in wrappers.items():
        entry = table.named(name)
        assert entry is not None, "it is a built-in command"
        entry.function, entry.direct = partial(_for_clients, partial(wrapper, workers), entry.function), ""


def _for_clients(wrapper: Callable[..., bytes | None], local: CommandFunction, session: Session, args: list[bytes]) -> bytes | None:
    # The requests of other workers and of the dashboard have no client id. They concern this worker alone.
    return wrapper(local, session, args) if session.client_id else local(session, args)


def _query(join: Join, workers: OtherWorkers, local: CommandFunction, session: Session, args: list[bytes]) -> bytes | None:
    own = local(session, args)
    return _gather(join, partial(workers.run, args), session, args, own) if session.current_request is args else own


def _change(join: Join, workers: OtherWorkers, local: CommandFunction, session: Session, args: list[bytes]) -> bytes | None:
    return _gather(join, partial(workers.run, args), session, args, local(session, args))


def _gather(
    join: Join, send: Callable[[Callable[[list[bytes], str], None]], None], session: Session, args: list[bytes], own: bytes | None
) -> bytes | None:
    """Send a request to the other workers, and defer the reply if possible. It is an error if one of them does not respond."""
    assert own is not None, "these commands do not defer their replies to clients"
    if session.current_request is not args:
        send(lambda *_: None)
        return own
    # A client that has killed itself still gets its reply.
    closes, session.closing = session.closing, False

    def gathered(done: Callable[[bytes], None], replies: list[bytes], failure: str) -> None:
        if closes and (client := session.server.clients.get(session.client_id)) is not None:
            client.finish()
        done(error(f"ERR {failure}") if failure else join(session, args, [own, *replies]))

    session.later = lambda done: send(partial(gathered, done))
    return None


def _kill(workers: OtherWorkers, local: CommandFunction, session: Session, args: list[bytes]) -> bytes | None:
    if len(args) > 3:
        return _change(_sum, workers, local, session, args)
    try:
        own = local(session, args)
    except CommandError as refusal:
        own = error(refusal.line)
    return _gather(_any_ok, partial(workers.run, args), session, args, own)


def _configure(workers: OtherWorkers, local: CommandFunction, session: Session, args: list[bytes]) -> bytes | None:
    return _gather(_first, partial(workers.configure, args[2:]), session, args, local(session, args))


def _reset_stats(workers: OtherWorkers, local: CommandFunction, session: Session, args: list[bytes]) -> bytes | None:
    return _gather(_first, workers.reset_stats, session, args, local(session, args))


def _info(workers: OtherWorkers, local: CommandFunction, session: Session, args: list[bytes]) -> bytes | None:
    own = local(session, args)
    if own is None or session.current_request is not args or not has_sums(_text(own)):
        return own

    # Clients send INFO when they connect, so it leaves out a worker that does not respond instead of failing.
    def gathered(done: Callable[[bytes], None], replies: list[bytes], failure: str) -> None:
        done(verbatim(session.resp, summed_info(_text(own), [_text(each) for each in replies])))

    session.later = lambda done: workers.run(args, partial(gathered, done))
    return None


def _track(workers: OtherWorkers, local: CommandFunction, session: Session, args: list[bytes]) -> bytes | None:
    """Run CLIENT TRACKING once the worker of the redirect target has confirmed that it exists."""
    _, _, redirect, target = parse_tracking(session, args)
    if target is not None or not redirect or session.current_request is not args:
        return local(session, args)

    def checked(done: Callable[[bytes], None], exists: bool, failure: str) -> None:
        client, entry = session.server.clients.get(session.client_id), session.server.table.resolve(args)
        assert entry is not None
        if client is None or not exists:
            done(error(f"ERR {failure}" if failure else NO_TARGET))
            return
        client.refresh_session()
        try:
            reply = local(session, args)
        except CommandError as refusal:
            reply = explain(session, entry, refusal)
        done(reply or OK)

    session.later = lambda done: workers.has_client(redirect, partial(checked, done))
    return None


def _text(reply: bytes) -> str:
    """Return the text of a bulk or verbatim string."""
    text = reply.partition(b"\r\n")[2][len(b"txt:") : -2] if reply.startswith(b"=") else text_of(reply)
    return text.decode("utf-8", "surrogateescape")


def _first(session: Session, args: list[bytes], replies: list[bytes]) -> bytes:
    return replies[0]


def _any_ok(session: Session, args: list[bytes], replies: list[bytes]) -> bytes:
    return OK if OK in replies else replies[0]


def _successful(replies: list[bytes]) -> list[bytes]:
    """Drop the errors. A worker refuses a valid filter only if it does not know the user yet, who then has no clients there."""
    return [each for each in replies if not each.startswith(b"-")]


def _sum(session: Session, args: list[bytes], replies: list[bytes]) -> bytes:
    return integer(sum(int(each[1:]) for each in _successful(replies)))


def _join_clients(session: Session, args: list[bytes], replies: list[bytes]) -> bytes:
    lines = [line for each in _successful(replies) for line in _text(each).split("\n") if line]
    lines.sort(key=lambda line: int(line[len("id=") : line.index(" ")]))
    return verbatim(session.resp, "".join(f"{line}\n" for line in lines))


def _join_slow_logs(session: Session, args: list[bytes], replies: list[bytes]) -> bytes:
    count = int(args[2]) if len(args) > 2 else _SLOWLOG_DEFAULT_COUNT
    entries = [entry for each in replies for entry in elements(each)]
    # The second element of an entry is its time.
    entries.sort(key=lambda entry: -int(elements(entry)[1][1:]))
    return array(entries if count == -1 else entries[:count])
