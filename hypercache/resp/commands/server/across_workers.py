"""The commands that cover all workers of a proxy (docs/internals/workers.md).

Each runs on the client's worker, which validates it, and then on the others. Its reply combines theirs.
"""

from functools import partial
from typing import TYPE_CHECKING, Final

from hypercache.resp.commands.server._across_members import extend_to_members
from hypercache.resp.commands.server._gathering import extend, first, gather, summed, text
from hypercache.resp.commands.server.summed_info import has_sums, summed_info
from hypercache.resp.execution.run_as import AS_ASYNC
from hypercache.resp.replies import array, error, verbatim
from hypercache.resp.reply_scanner import elements

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.resp.commands.server._gathering import Join
    from hypercache.resp.contracts import OtherWorkers
    from hypercache.resp.session import Session
    from hypercache.resp.table import CommandFunction, CommandTable

_SLOWLOG_DEFAULT_COUNT: Final = 10


def extend_to_workers(table: CommandTable, workers: OtherWorkers) -> None:
    """Make a worker's commands cover the other workers. Call it before the table's first engine is created."""
    extend_to_members(table, workers)
    wrappers: dict[bytes, Callable[..., bytes | None]] = {
        b"config|set": _configure,
        b"config|resetstat": _reset_stats,
        b"info": _info,
        b"slowlog|get": _slow_log,
        b"slowlog|len": partial(_run, summed),
        b"slowlog|reset": partial(_run, first),
    }
    extend(table, {name: partial(wrapper, workers) for name, wrapper in wrappers.items()})


def _run(join: Join, workers: OtherWorkers, local: CommandFunction, session: Session, args: list[bytes]) -> bytes | None:
    return gather(join, partial(workers.run, args), session, args, local(session, args))


def _slow_log(workers: OtherWorkers, local: CommandFunction, session: Session, args: list[bytes]) -> bytes | None:
    # Each worker hides the arguments that the user may not see.
    request = [AS_ASYNC, session.account.name.encode(), session.account.user.format(), *args]
    return gather(_join_slow_logs, partial(workers.run, request), session, args, local(session, args))


def _configure(workers: OtherWorkers, local: CommandFunction, session: Session, args: list[bytes]) -> bytes | None:
    own = local(session, args)
    if own is not None:
        return gather(first, partial(workers.configure, args[2:]), session, args, own)
    # It has a password, which the cluster must commit.
    commit = session.later
    assert commit is not None, "a command without a reply must defer it"

    def committed(done: Callable[[bytes], None], reply: bytes) -> None:
        workers.configure(args[2:], lambda _, failure: done(error(f"ERR {failure}") if failure else reply))

    session.later = lambda done: commit(partial(committed, done))
    return None


def _reset_stats(workers: OtherWorkers, local: CommandFunction, session: Session, args: list[bytes]) -> bytes | None:
    return gather(first, workers.reset_stats, session, args, local(session, args))


def _info(workers: OtherWorkers, local: CommandFunction, session: Session, args: list[bytes]) -> bytes | None:
    own = local(session, args)
    if own is None or session.current_request is not args or not has_sums(text(own)):
        return own

    # Clients send INFO when they connect, so it leaves out a worker that does not respond instead of failing.
    def gathered(done: Callable[[bytes], None], replies: list[bytes], failure: str) -> None:
        done(verbatim(session.resp, summed_info(text(own), [text(each) for each in replies])))

    session.later = lambda done: workers.run(args, partial(gathered, done))
    return None


def _join_slow_logs(session: Session, args: list[bytes], replies: list[bytes]) -> bytes:
    count = int(args[2]) if len(args) > 2 else _SLOWLOG_DEFAULT_COUNT
    entries = [entry for each in replies for entry in elements(each)]
    # The second element of an entry is its time.
    entries.sort(key=lambda entry: -int(elements(entry)[1][1:]))
    return array(entries if count == -1 else entries[:count])
