"""The RDB file reader: chunking, limits, damage, and the compiled conversion of strings."""

import io
import random

import pytest

from hypercache.core.dumps import crc64
from hypercache.errors import TransferError
from hypercache.transfer.connection import CommandParser
from hypercache.transfer.rdb_file import RDB_HEADER, Key, KeyCommands, RdbReader, RdbWriter, Unsupported, verify
from hypercache.values import rdb
from tests.conftest import program, redis_server
from tests.transfer.data import connect, fill

NOW = 1_000_000


@pytest.fixture(scope="module")
def saved(tmp_path_factory):
    directory = tmp_path_factory.mktemp("saved")
    with redis_server(program("redis-server", "redis-server"), directory, "--maxmemory-policy", "allkeys-lru") as port:
        fill(port)
        connect(port).execute_command("DEL", "bitmap")
        connect(port).execute_command("SAVE")
    return (directory / "dump.rdb").read_bytes()


def file_of(body, header=RDB_HEADER):
    file = io.BytesIO()
    writer = RdbWriter(file, header)
    writer.write(body)
    writer.finish()
    return file.getvalue()


def entries(data, step=1 << 20, **options):
    file = io.BytesIO(data)
    return list(RdbReader(lambda size: file.read(min(size, step)), "f").entries(**options))


def strings_in(found, shift=0):
    """Return the key, value and deadline of each string, whichever way it was read."""
    strings = []
    for entry in found:
        if isinstance(entry, KeyCommands):
            commands = CommandParser().parse(entry.commands)
            assert len(commands) == entry.count
            strings += [(key, value, int(rest[1]) if rest else 0) for name, key, value, *rest in commands if name == b"SET"]
        elif isinstance(entry, Key) and not entry.value[0]:
            strings.append((entry.name, rdb.restore(entry.dump()), entry.deadline and entry.deadline + shift))
    return strings


@pytest.mark.parametrize("step", [1, 7, 4096])
def test_entries_do_not_depend_on_how_the_data_arrives(saved, step):
    assert entries(saved, step) == entries(saved)
    assert strings_in(entries(saved, step, now_ms=NOW, shift_ms=5), 5) == strings_in(entries(saved), 5)


def test_core_converts_all_strings_and_drops_expired_ones(saved):
    assert not [each for each in entries(saved, now_ms=NOW) if isinstance(each, Key) and not each.value[0]]
    body = b"".join(rdb.file_entry(b"k", deadline, rdb.encode_value(b"v")) for deadline in (NOW, NOW + 1))
    (batch,) = entries(file_of(body), now_ms=NOW)
    assert (batch.expired, strings_in([batch])) == (1, [(b"k", b"v", NOW + 1)])


def test_every_changed_or_missing_byte_is_found(saved):
    rng = random.Random(1)
    for _ in range(60):
        at = rng.randrange(len(saved))
        for damaged in (saved[:at], saved[:at] + bytes((saved[at] ^ rng.randint(1, 255),)) + saved[at + 1 :]):
            with pytest.raises(TransferError, match=r"^f (is|has) "):
                verify(io.BytesIO(damaged), "f")


def test_file_without_a_checksum_is_accepted(saved):
    assert entries(saved[:-8] + bytes(8)) == entries(saved)


def test_length_over_the_limit_is_refused_without_reading_it():
    pieces = [RDB_HEADER + b"\0\1k" + rdb.encode_length(1 << 40)]
    with pytest.raises(TransferError, match="a value is larger than"):
        list(RdbReader(lambda _: pieces.pop(), "f").entries(now_ms=NOW))


def test_newer_backup_is_refused():
    with pytest.raises(TransferError, match="newer than this release"):
        entries(file_of(b"", b"HCBACK002"))


def test_module_values_and_arrays_are_skipped_by_name():
    vector_set = b"\7\1v\x81\xbd\xe7-\xa2\xbb\x1e\xb4\0" + b"\2\2" + b"\5\1e" + b"\3abcd" + b"\4abcdefgh" + b"\0"
    array = b"\x1c\1a\2\0" + b"\1\3\1x" + b"\2\1abcdefgh"
    assert entries(file_of(vector_set + array + b"\0\1k\1v", b"REDIS0014")) == [
        Unsupported(b"v", "the module type vectorset is not supported"),
        Unsupported(b"a", "the type array is not supported"),
        Key(b"k", 0, b"\0\1v", 14),
    ]


def test_type_22_is_a_hash_only_in_files_of_valkey():
    body = b"\x16\1h\2" + b"\1a\0011" + (5000).to_bytes(8, "little") + b"\1b\0012" + b"\xff" * 8
    (key,) = entries(file_of(body, b"VALKEY080"))
    value = rdb.restore(key.dump())
    assert (dict(value.items()), dict(value.deadlines)) == ({b"a": b"1", b"b": b"2"}, {b"a": 5000})
    with pytest.raises(TransferError, match="unknown value type 22"):
        entries(file_of(body, b"REDIS0012"))


@pytest.mark.parametrize("last", [b"v", b"\xff"])
def test_file_that_has_lost_a_final_zero_byte_is_damaged(last):
    bodies = (b"REDIS0011\0\1k\5%04d%b\xff" % (number, last) for number in range(10_000))
    files = [body + crc64(body).to_bytes(8, "little") for body in bodies]
    assert verify(io.BytesIO(next(each for each in files if each[-8] == 0xFF)), "f")
    with pytest.raises(TransferError):
        verify(io.BytesIO(next(each for each in files if not each[-1])[:-1]), "f")
