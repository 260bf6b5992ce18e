"""Import from the files of Redis or Valkey: an RDB file, an AOF file, or an AOF directory with its manifest."""

import re
import shlex
from contextlib import closing, suppress
from itertools import islice
from typing import TYPE_CHECKING, Any, BinaryIO, Final

from hypercache.cluster_state.state import Import
from hypercache.errors import TransferError
from hypercache.limits import TRANSFER_BATCH_BYTES, VALUE_MAX_BYTES
from hypercache.transfer.checkpoint import StartOverError
from hypercache.transfer.connection import ReplyError, pack
from hypercache.transfer.loader import Loader, databases_of, now_ms
from hypercache.transfer.rdb_file import BACKUP_HEADER, Field, RdbReader, is_rdb, verify
from hypercache.transfer.replay import WHOLE_DATABASES, Replayer, other_databases
from hypercache.transfer.scan import scan_keys
from hypercache.transfer.target import Target

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

    from hypercache.transfer.connection import Connection
    from hypercache.transfer.replay import Command
    from hypercache.transfer.report import Report

_SHIFT_MS: Final = 1 << 45
"""Added to an AOF's deadlines without import mode, so that no key expires before a command extends its TTL. About 1,100 years."""

_LINE_MAX_BYTES: Final = 1024
_CHECK_BATCH_COUNT: Final = 100
_COUNT: Final = re.compile(rb"\*([1-9]\d{0,9})\r\n")
_LENGTH: Final = re.compile(rb"\$(\d{1,10})\r\n")


def import_files(path: Path, target: Connection, report: Report, *, merge: bool, replaces: bool = False) -> None:
    """Load a file or a directory, if all files are intact. The databases must be empty, unless ``merge`` or ``replaces``."""
    paths = _files_of(path)
    if path.is_dir():
        paths = _newest(path, paths, report)
    with closing(Target(target, report)) as cluster:
        report.progress("verifying", 0, 0)
        has_commands = [_verify(each, report, is_last=each == paths[-1]) for each in paths]
        if merge and any(has_commands):
            cluster.retry(lambda: _require_mergeable(paths, cluster.loader))
        size = sum(each.stat().st_size for each in paths)
        name = str(path.resolve())
        source = Import(name) if any(has_commands) else _describe(name, paths[0])
        earlier = cluster.begin([name], merge=merge, replays=any(has_commands), replaces=replaces, source=source, size=size)
        cluster.empty_if_due()
        if any(has_commands) and not cluster.has_mode:
            cluster.loader.shift_ms = _SHIFT_MS
        cause = None if earlier is None else StartOverError("an earlier import of this file was interrupted")
        while True:
            try:
                if cause is not None:
                    cluster.start_over(cause)
                _load_all(paths, cluster, report)
                break
            except StartOverError as error:
                cause = error
        if cluster.loader.shift_ms:
            cluster.retry(lambda: _restore_deadlines(cluster.loader))
        elif any(has_commands):
            cluster.retry(lambda: _count_keys(cluster.loader))
        cluster.finish()


def _files_of(path: Path) -> list[Path]:
    """Return the files to load, in order. A data directory of Redis stands for its AOF if it has one, as it does for Redis."""
    if path.is_dir():
        manifests = [*path.glob("*.manifest"), *path.glob("*/*.aof.manifest")]
        found = [each for each in manifests if not each.name.startswith("temp-")] or [*path.glob("*.aof")] or [*path.glob("*.rdb")]
        if len(found) != 1:
            names = ", ".join(sorted(str(each.relative_to(path)) for each in found))
            raise TransferError(f"{path} has several files ({names}); name one" if found else f"{path} has no RDB or AOF file")
        (path,) = found
    if path.suffix != ".manifest":
        return [path]
    try:
        rows = [shlex.split(line, comments=True) for line in path.read_text(encoding="utf-8-sig").splitlines()]
        entries = [dict(zip(row[::2], row[1::2], strict=True)) for row in rows if row]
        # The base file comes first. Files of type h are superseded.
        files = [path.with_name(each["file"]) for kind in "bi" for each in entries if each["type"] == kind]
    except ValueError, KeyError:
        files = []
    if not files:
        raise TransferError(f"{path} is not an AOF manifest")
    return files


def _newest(directory: Path, log: list[Path], report: Report) -> list[Path]:
    """Choose between a directory's AOF and its RDB file, and report the choice. Redis leaves the AOF behind if it is turned off."""
    others = [each for each in sorted(directory.glob("*.rdb")) if each not in log]
    snapshots = [each for each in others if not each.name.startswith("temp-") and not each.name.endswith(".base.rdb")]
    if not snapshots:
        return log
    changed_at = max(each.stat().st_mtime for each in log)
    newer = [each for each in snapshots if _taken_at(each) > changed_at]
    names = ", ".join(each.name for each in newer or snapshots)
    if len(newer) > 1:
        raise TransferError(f"{directory} has several files that are newer than its AOF ({names}); name one")
    if newer:
        report.notes.append(f"{names} was imported, because the AOF is older; to import the AOF instead, give its path")
    else:
        report.notes.append(
            f"the AOF was imported; if the server last ran with appendonly no, it is older than {names}: import that"
        )
    return newer or log


def _header_fields(path: Path) -> dict[bytes, bytes]:
    """Return the auxiliary fields at the start of an RDB file; none for another file."""
    fields = {}
    with path.open("rb") as file, suppress(TransferError):
        for entry in RdbReader(file.read, str(path)).entries():
            if not isinstance(entry, Field):
                break
            fields[entry.name] = entry.value
    return fields


def _taken_at(path: Path) -> float:
    """Return the Unix time at which a snapshot began, rounded down; 0 if it does not say. Writes may precede the file's time."""
    time = _header_fields(path).get(b"ctime", b"")
    return int(time) if time.isdigit() else 0


def _describe(name: str, snapshot: Path) -> Import:
    """Return the record of an RDB file. It has its server's position, if that server has had a replica."""
    fields = _header_fields(snapshot)
    replication_id, offset = fields.get(b"repl-id", b""), fields.get(b"repl-offset", b"")
    if not (replication_id.isalnum() and offset.isdigit()):
        return Import(name)
    return Import(name, offsets={replication_id.decode(): int(offset)}, taken_ms=int(_taken_at(snapshot) * 1000) or now_ms())


def _verify(path: Path, report: Report, *, is_last: bool) -> bool:
    """Raise TransferError unless a file is usable. Return whether it has commands."""
    with path.open("rb") as file:
        head = file.read(len(BACKUP_HEADER))
        file.seek(0)
        if head.startswith(BACKUP_HEADER[:-3]):
            raise TransferError(f"{path} is a HyperCache backup; use hypercache restore")
        if not is_rdb(head) and (head[:1] not in (b"*", b"#", b"") or (not head and path.suffix != ".aof")):
            hint = "; decompress it first" if head.startswith((b"\x1f\x8b", b"\x28\xb5\x2f\xfd", b"\xfd7zXZ", b"PK")) else ""
            raise TransferError(f"{path} is neither an RDB nor an AOF file{hint}")
        if is_rdb(head) and verify(file, str(path)):
            return False
        start = end = file.tell()
        for _, end in _commands(file, str(path)):  # noqa: B007 - the last position is the result
            pass
        if incomplete := file.seek(0, 2) - end:
            if not is_last:
                raise TransferError(f"{path} is truncated after byte {end}")
            report.notes.append(f"{path} ends with an incomplete command of {incomplete} bytes, which was ignored")
        return end > start


def _require_mergeable(paths: list[Path], loader: Loader) -> None:
    if not all(map(loader.is_empty, databases_of(loader.target))):
        loader.report.progress("comparing keys", 0, 0)
        for each in paths:
            _require_other_keys(each, loader)


def _require_other_keys(path: Path, loader: Loader) -> None:
    """Raise TransferError if a file's commands would act on keys that the target has. RPUSH, for one, overwrites nothing."""
    target, database = loader.target, 0
    advice = "merge an RDB file instead"
    with path.open("rb") as file:
        has_rdb = is_rdb(file.read(len(BACKUP_HEADER)))
        file.seek(0)
        if has_rdb and verify(file, str(path)):
            return
        commands = ([command[0].upper(), *command[1:]] for command, _ in _commands(file, str(path)))
        while batch := list(islice(commands, _CHECK_BATCH_COUNT)):
            target.send(b"".join([pack(b"COMMAND", b"GETKEYS", *command) for command in batch]))
            named: dict[int, list[bytes]] = {}
            for command, keys in zip(batch, target.replies(len(batch)), strict=True):
                if command[0] in WHOLE_DATABASES:
                    raise TransferError(f"{path} has {command[0].decode()}, which would affect the target's own keys; {advice}")
                if command[0] == b"SELECT":
                    database = int(command[1])
                elif isinstance(keys, list) and not _overwrites(command):
                    for number in (database, *other_databases(command)):
                        named.setdefault(number, []).extend(keys)
            for number, keys in named.items():
                loader.select(number)
                target.send(b"".join([pack(b"EXISTS", key) for key in keys]))
                for key, count in zip(keys, target.replies(len(keys)), strict=True):
                    if count:
                        raise TransferError(f"{path} changes {repr(key)[1:]}, which the target already has; {advice}")


def _overwrites(command: Command) -> bool:
    """Return whether a command's result is certainly independent of the key's earlier state."""
    return command[0] == b"SET" and not {b"NX", b"XX", b"KEEPTTL"}.intersection(map(bytes.upper, command[3:]))


def _load_all(paths: list[Path], target: Target, report: Report) -> None:
    total, done = sum(each.stat().st_size for each in paths), 0

    def on_progress() -> None:
        report.progress("importing", done + file.tell(), total)

    for path in paths:
        with path.open("rb") as file:
            has_rdb = is_rdb(file.read(len(BACKUP_HEADER)))
            file.seek(0)
            if has_rdb:
                reader = RdbReader(file.read, str(path), reads_modules=True)
                entries = reader.entries(now_ms=0 if target.loader.keeps_expired else now_ms(), shift_ms=target.loader.shift_ms)
                target.load(entries, file.tell, on_progress)
                file.seek(reader.position)
            if file.peek(1):
                _replay(file, str(path), target, on_progress)
        done += path.stat().st_size


def _replay(file: BinaryIO, name: str, target: Target, on_progress: Callable[[], None]) -> None:
    """Run the commands of an AOF. A fault raises StartOverError, because there is no server from which to copy keys again."""
    report = target.loader.report

    def on_reply(database: int, command: Command, reply: Any) -> None:
        if isinstance(reply, ReplyError):
            reason = str(reply).partition(", with args")[0]
            report.omit(f"{command[0].decode(errors='replace')} was refused: {reason}", command[min(1, len(command) - 1)])

    replayer, batch, sent_at = Replayer(target.loader, on_reply), [], file.tell()
    with target.surviving():
        for command, position in _commands(file, name):
            batch.append(_shifted(command) if target.loader.shift_ms else command)
            target.will_write(flushes=command[0].upper() in WHOLE_DATABASES)
            if position - sent_at >= TRANSFER_BATCH_BYTES:
                replayer.run(batch)
                batch, sent_at = [], position
                on_progress()
        replayer.run(batch)
        target.confirm()
        if replayer.transaction is not None:
            report.notes.append(f"{name} ends with an incomplete transaction, which was ignored")
        return
    raise StartOverError("the target failed while the AOF was replayed")


def _commands(file: BinaryIO, name: str) -> Iterator[tuple[Command, int]]:
    """Yield each complete command of an AOF, and the position after it. Timestamp annotations count as PING."""
    position = file.tell()

    def number(pattern: re.Pattern[bytes], line: bytes) -> int:
        found = pattern.fullmatch(line)
        if found is None and not line.endswith(b"\n") and len(line) < _LINE_MAX_BYTES:
            raise EOFError
        if found is None or int(found[1]) > VALUE_MAX_BYTES:
            raise TransferError(f"{name} is damaged near byte {position}: expected a command; repair it with redis-check-aof")
        return int(found[1])

    try:
        while line := file.readline(_LINE_MAX_BYTES):
            command, size = [b"PING"] if line.startswith(b"#") else [], len(line)
            for _ in range(0 if command else number(_COUNT, line)):
                line = file.readline(_LINE_MAX_BYTES)
                length = number(_LENGTH, line)
                argument = file.read(length + 2)
                if len(argument) < length + 2:
                    return
                command.append(argument[:-2])
                size += len(line) + length + 2
            position += size
            yield command, position
    except EOFError:
        return


def _count_keys(loader: Loader) -> None:
    """Count the keys that the commands have left, and those of them that have expired."""
    target, counts = loader.target, loader.report.counts
    counts["keys"] = counts["expired keys"] = 0
    loader.report.progress("counting keys", 0, 0)
    target.attempt("CLIENT", "IMPORT-SOURCE", "OFF")
    for number in sorted(loader.databases):
        loader.select(number)
        stored, visible = target.call("DBSIZE"), sum(map(len, scan_keys(target)))
        counts.update({"keys": visible, "expired keys": max(0, stored - visible)})


def _shifted(command: Command) -> Command:
    """Add `_SHIFT_MS` to a command's deadline. Redis logs all key deadlines in these three forms."""
    name, index = command[0].upper(), 0
    if name == b"PEXPIREAT" or (name == b"RESTORE" and b"ABSTTL" in map(bytes.upper, command[4:])):
        index = 2
    elif name == b"SET":
        index = next((i + 1 for i in range(3, len(command) - 1) if command[i].upper() == b"PXAT"), 0)
    if 0 < index < len(command) and command[index].isdigit() and int(command[index]):
        command[index] = b"%d" % (int(command[index]) + _SHIFT_MS)
    return command


def _restore_deadlines(loader: Loader) -> None:
    """Subtract `_SHIFT_MS` again, which deletes the keys that have expired, and count the remaining keys."""
    target, counts = loader.target, loader.report.counts
    counts["keys"] = counts["expired keys"] = 0
    for number in sorted(loader.databases):
        loader.select(number)
        for keys in scan_keys(target):
            target.send(b"".join([pack(b"PEXPIRETIME", key) for key in keys]))
            for key, deadline in zip(keys, target.replies(len(keys)), strict=True):
                if isinstance(deadline, ReplyError):
                    raise TransferError(f"{target.name} refused PEXPIRETIME: {deadline}")
                if deadline > _SHIFT_MS:
                    loader.add(pack(b"PEXPIREAT", key, deadline - _SHIFT_MS))
                counts["expired keys" if _SHIFT_MS < deadline <= _SHIFT_MS + now_ms() else "keys"] += 1
            loader.flush()
            loader.report.progress("setting TTLs", counts["keys"], 0)
