"""The RDB version 15 of Redis 8.10, and versions that this release does not know."""

import io
import itertools

import pytest

from hypercache.cluster.control.features import unsupported_features
from hypercache.core.dumps import crc64
from hypercache.errors import TransferError
from hypercache.raft_stores.batches import CURRENT_RULES, LEVEL_7_RULES
from hypercache.resp.replies import OK
from hypercache.transfer.connection import pack
from hypercache.transfer.left_out import importable
from hypercache.transfer.rdb_file import RdbReader
from hypercache.transfer.report import Report
from hypercache.values import rdb
from hypercache.values.listpack import listpack
from tests.conftest import redis_8_10, wait_until
from tests.resp.commands.types.test_stream_groups import with_rules
from tests.resp.exchange import EngineClient
from tests.transfer.data import FAR, connect, contents, fill, hypercache
from tests.transfer.sources import Import, info
from tests.transfer.test_follow import run, source_server, url
from tests.transfer.test_left_out import EXPIRY, STRING, imported
from tests.transfer.test_rdb_file import entries, file_of

# Redis 8.10.2 wrote the encoded values below. A name or a value of over 64 bytes keeps it from using a listpack.
LONG_NAME, LONG_VALUE = b"f" * 70, b"y" * 70
HASHES = {
    b"lp": {b"7": b"x", b"age": b"36", b"name": b"Ada"},
    b"arr": {b"7": b"x", b"age": b"36", b"name": LONG_VALUE},
    b"wlp": {b"a": b"1", LONG_NAME: b"2"},
    b"warr": {b"a": b"1", LONG_NAME: LONG_VALUE},
}
VALUES = {
    b"lp": b"\x13\x13\0\0\0\4\0\0\1\x81x\2$\1\x83Ada\4\xff",
    b"arr": b"\1x\xc0$\xc3\t@F\1yy\xe09\0\1yy",
    b"wlp": b"\r\r\0\0\0\3\0\1\1\1\1\2\1\xff",
    b"warr": b"\xc0\1\xc3\t@F\1yy\xe09\0\1yy",
}
PACKED_NAMES = b"\0\x14\x14\0\0\0\3\0\7\1\x83age\4\x84name\5\xff"
COUNTED_NAMES = b"\1\2\1a\xc3\t@F\1ff\xe09\0\1ff"
DUMPED = {
    b"lp": b"\x1d" + PACKED_NAMES + VALUES[b"lp"],
    b"arr": b"\x1f" + PACKED_NAMES + VALUES[b"arr"],
    b"wlp": b"\x1d" + COUNTED_NAMES + VALUES[b"wlp"],
    b"warr": b"\x1f" + COUNTED_NAMES + VALUES[b"warr"],
}
TEMPLATES = b"\xf2\1\2\1a\xc3\t@F\1ff\xe09\0\1ff" + b"\xf2\0\3\xc0\7\3age\4name"
LISTPACK_KEY = b"\x1e\2lp" + VALUES[b"lp"]
SAVED = b"".join(
    (
        TEMPLATES + b"\xfe\0\xfb\5\1",
        b"\x1e\3wlp" + VALUES[b"wlp"],
        EXPIRY + LISTPACK_KEY,
        b"\x20\4warr\1" + VALUES[b"warr"],
        STRING,
        b"\x20\3arr\0" + VALUES[b"arr"],
    )
)
CONTENTS = {(0, key): (b"hash", FAR if key == b"lp" else -1, value) for key, value in HASHES.items()} | {
    (0, b"k"): (b"string", -1, b"v")
}
VALKEY_HASH = b"\1\1a\0011" + FAR.to_bytes(8, "little")


def dump(value, version=15):
    return rdb.with_footer([value], crc64, version)


def replicated(value):
    """Return the payload of the RESTORE that stands for HIMPORT SET. It has no checksum."""
    return value + b"\x0f\0" + bytes(8)


def send_as_snapshot(monkeypatch, data):
    """Replace the snapshot of the source, which is too old to write it."""
    monkeypatch.setattr(
        "hypercache.transfer.psync.replica.RdbReader", lambda _, name, **options: RdbReader(io.BytesIO(data).read, name, **options)
    )


@pytest.fixture
def source(tmp_path):
    with source_server(tmp_path / "source", "--repl-diskless-sync", "no") as port:
        yield port


# Version 15


def test_file_with_a_string_and_a_plain_hash_is_imported(port, tmp_path):
    (tmp_path / "dump.rdb").write_bytes(file_of(STRING + b"\x10\1h" + rdb.encode_string(listpack([b"a", 1])), b"REDIS0015"))
    result = hypercache(port, "import", tmp_path / "dump.rdb")
    assert (result["keys"], result["notes"], run(port, "HGETALL h")) == (2, [], [b"a", b"1"])


def test_file_with_templates_is_imported(port, tmp_path):
    (tmp_path / "dump.rdb").write_bytes(file_of(SAVED, b"REDIS0015"))
    assert hypercache(port, "import", tmp_path / "dump.rdb")["keys"] == len(CONTENTS)
    assert contents(port) == CONTENTS


def test_snapshot_with_templates_is_imported(port, source, monkeypatch):
    send_as_snapshot(monkeypatch, file_of(SAVED, b"REDIS0015"))
    hypercache(port, "import", "--from", url(source))
    assert contents(port) == CONTENTS


def test_aof_with_the_commands_of_redis_8_10_is_imported(port, tmp_path):
    commands = [pack("RESTORE", key, 0, replicated(value), "REPLACE") for key, value in DUMPED.items()]
    commands += [pack(*each.split()) for each in ("RPUSH l 1 2 3", "LMOVEM l m LEFT LEFT EXACTLY 2 BULK", f"PEXPIREAT lp {FAR}")]
    (tmp_path / "appendonly.aof").write_bytes(file_of(TEMPLATES + LISTPACK_KEY + STRING, b"REDIS0015") + b"".join(commands))
    hypercache(port, "import", tmp_path / "appendonly.aof")
    assert contents(port) == CONTENTS | {(0, b"l"): (b"list", -1, [b"3"]), (0, b"m"): (b"list", -1, [b"1", b"2"])}


def test_data_directory_with_a_backup_names_both_manifests(port, tmp_path):
    for name in ("appendonlydir", "backupdir"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "a.aof.manifest").touch()
    assert "(appendonlydir/a.aof.manifest, backupdir/a.aof.manifest); name one" in hypercache(port, "import", tmp_path, status=1)


@pytest.mark.parametrize("step", [1, 7])
def test_templates_do_not_depend_on_how_the_data_arrives(step):
    assert entries(file_of(SAVED, b"REDIS0015"), step) == entries(file_of(SAVED, b"REDIS0015"))


def test_eviction_data_and_metadata_of_a_hash_with_a_template_are_reported():
    metadata = b"\xf3\1" + (0x001083 << 8 | 1).to_bytes(4, "little") + b"\0"
    report, keys = imported(TEMPLATES + EXPIRY + b"\xf9\5" + metadata + LISTPACK_KEY, b"REDIS0015")
    assert [(name, deadline, dict(rdb.restore(value))) for name, deadline, value in keys] == [(b"lp", FAR, HASHES[b"lp"])]
    assert [word in str(report.notes) for word in ("access frequencies", "ABCD")] == [True, True]


@pytest.mark.parametrize(
    ("body", "cause"),
    [
        (LISTPACK_KEY, "the hash template 0 is missing"),
        (TEMPLATES + b"\x20\1k\2\1v", "the hash template 2 is missing"),
        (TEMPLATES * 2, "the hash template 1 is defined twice"),
        (b"\xf2\0\1\1a" + LISTPACK_KEY, "3 values for 1 fields"),
        (b"\xf2\0\3\1a\1b\1a" + LISTPACK_KEY, "duplicate member"),
    ],
)
def test_damaged_template_is_refused(body, cause):
    with pytest.raises(TransferError, match=f"^f is damaged .*{cause}"):
        entries(file_of(body, b"REDIS0015"))


@pytest.mark.parametrize("key", HASHES)
@pytest.mark.parametrize("payload_of", [dump, replicated])
def test_restore_reads_a_hash_with_a_template(key, payload_of):
    client = EngineClient()
    assert client.run("RESTORE", key, 0, payload_of(DUMPED[key])) == OK
    assert client.run("HGETALL", key) == pack(*itertools.chain(*HASHES[key].items()))


@pytest.mark.parametrize(
    ("payload", "reply"),
    [
        (dump(b"\x1e" + VALUES[b"lp"]), "Bad data format"),
        (dump(b"\x20\0" + VALUES[b"arr"]), "Bad data format"),
        (dump(b"\x1d\2" + PACKED_NAMES[1:] + VALUES[b"lp"]), "Bad data format"),
        (dump(b"\x1d" + COUNTED_NAMES + VALUES[b"lp"]), "Bad data format"),
        (dump(b"\x1f\1\0"), "Bad data format"),
        (dump(DUMPED[b"lp"], 14), "Bad data format"),
        (dump(DUMPED[b"lp"], 81), "Bad data format"),
        (dump(b"\x16" + VALKEY_HASH, 16), "Bad data format"),
        (dump(b"\x21\1v", 16), "Bad data format"),
        (dump(b"\0\1v", 160), "DUMP payload version or checksum are wrong"),
        (dump(b"\0\1v")[:-8] + b"checksum", "DUMP payload version or checksum are wrong"),
    ],
)
def test_restore_refuses_what_it_cannot_read(payload, reply):
    assert EngineClient().run("RESTORE", "k", 0, payload) == f"-ERR {reply}\r\n".encode()


NEWER_DUMPS = [dump(b"\0\1v"), dump(b"\0\1v", 16), dump(b"\x16" + VALKEY_HASH, 81), dump(DUMPED[b"lp"], 16), replicated(b"\0\1v")]


@pytest.mark.parametrize("payload", NEWER_DUMPS)
def test_newer_dump_is_restored_from_feature_level_8_on(payload):
    client = EngineClient()
    client.server.set_unsupported(unsupported_features(7))
    assert b"require feature level 8" in client.run("RESTORE", "k", 0, payload)
    assert client.run("RESTORE", "old", 0, dump(b"\0\1v", 14)) == OK
    client.server.set_unsupported(unsupported_features(8))
    assert client.run("RESTORE", "k", 0, payload) == OK


@pytest.mark.parametrize("payload", NEWER_DUMPS)
@pytest.mark.parametrize("rules", [LEVEL_7_RULES, CURRENT_RULES])
def test_raft_entry_of_level_7_still_refuses_a_newer_dump(monkeypatch, payload, rules):
    node = with_rules(monkeypatch, rules)
    node.run("restore", "k", 0, payload)
    assert (node.store().peek(b"k") is not None) == (rules == CURRENT_RULES)


# Unknown versions


@pytest.mark.parametrize(
    ("header", "body"),
    [
        (b"REDIS0016", SAVED),
        (b"REDIS0080", SAVED),
        (b"REDIS9999", SAVED),
        (b"VALKEY081", STRING + b"\x16\1h" + VALKEY_HASH),
    ],
    ids=lambda each: each.decode() if each.isalnum() else "",
)
def test_unknown_version_with_known_types_is_imported(port, tmp_path, header, body):
    (tmp_path / "dump.rdb").write_bytes(file_of(body, header))
    (note,) = hypercache(port, "import", tmp_path / "dump.rdb")["notes"]
    assert header.decode() in note
    if body == SAVED:
        assert contents(port) == CONTENTS
    else:
        assert (run(port, "GET k"), run(port, "HPEXPIRETIME h FIELDS 1 a")) == (b"v", [FAR])


@pytest.mark.parametrize(
    ("header", "body", "cause"),
    [
        (b"REDIS0016", b"\x21\1k\1v", "unknown value type 33"),
        (b"REDIS0016", EXPIRY + b"\xf1" + STRING, "unknown opcode 241"),
        (b"REDIS0016", b"\xf0\x80\x7f\xff\xff\xff", "unknown opcode 240"),
        (b"REDIS0016", b"\0\1k\xc4" + bytes(16), "a string is packed in an unknown way"),
        (b"REDIS0016", b"\x1c\1a\1\0\0\4\1x", "an element of an array is kept in an unknown way"),
        # Each of these is valid in a file of the other server.
        (b"REDIS0081", b"\x16\1h" + VALKEY_HASH, "unknown value type 22"),
        (b"VALKEY081", b"\x18\1h" + bytes(8) + b"\1\0\1a\1v", "unknown value type 24"),
        (b"VALKEY081", b"\x1c\1a\0\0", "unknown value type 28"),
        (b"VALKEY081", b"\x1d\2lp" + DUMPED[b"lp"][1:], "unknown value type 29"),
        (b"VALKEY081", TEMPLATES, "unknown opcode 242"),
        (b"VALKEY081", EXPIRY + b"\xf3\0" + STRING, "unknown opcode 243"),
    ],
    ids=lambda each: each if isinstance(each, str) else "",
)
@pytest.mark.parametrize("commands", [b"", pack("SET", "later", 1)], ids=["rdb", "aof"])
def test_file_with_an_unknown_type_is_refused_before_any_change(port, tmp_path, header, body, cause, commands):
    run(port, "SET own 1")
    (tmp_path / "file").write_bytes(file_of(STRING + body, header) + commands)
    line = hypercache(port, "import", "--replace", tmp_path / "file", status=1)
    assert f"has the newer format {header.decode()}, which this release cannot read" in line
    assert line.endswith(cause)
    assert run(port, "KEYS *") == [b"own"]


@pytest.mark.parametrize("options", [[], ["--merge"]])
def test_snapshot_with_an_unknown_type_fails_and_says_that_it_is_incomplete(port, source, monkeypatch, options):
    send_as_snapshot(monkeypatch, file_of(STRING + b"\x21\1n\1v", b"REDIS0016"))
    line = hypercache(port, "import", "--from", url(source), *options, status=1)
    assert "unknown value type 33; the target has only part of the data" in line


@pytest.mark.parametrize(
    ("value", "version", "reason"),
    [
        (b"\x21\1v", 16, "unknown value type 33"),
        (b"\xf1\0\1v", 16, "unknown opcode 241"),
        (b"\x1c\0\0", 81, "unknown value type 28"),
        (b"\xf3\0\0\1v", 81, "unknown opcode 243"),
    ],
)
def test_dump_of_an_unknown_type_is_left_out(value, version, reason):
    report = Report()
    assert importable(b"k", dump(value, version), report) == b""
    assert report.as_json()["omitted"] == [{"reason": f"{reason} of RDB version {version}", "count": 1, "examples": ["k"]}]


# A real server


def write_newer_data(port):
    with connect(port) as client:
        for number, (key, value) in enumerate(HASHES.items()):
            client.execute_command("HIMPORT", "PREPARE", number, *reversed(value))
            client.execute_command("HIMPORT", "SET", key, number, *reversed(value.values()))
    run(port, f"PEXPIREAT lp {FAR}", "HSET arr more 1", "HDEL warr a", f"HPEXPIREAT wlp {FAR} FIELDS 1 a", "RPUSH l 1 2 3 4 5 6")
    run(port, "LMOVEM l l LEFT LEFT COUNT 3 OBO", "LMOVEM l m RIGHT RIGHT COUNT 2 BULK", "BLMOVEM l m LEFT RIGHT 0 EXACTLY 2 OBO")


@pytest.mark.trial
@pytest.mark.parametrize("way", ["file", "aof", "rewritten aof", "psync", "scan", "follow"])
def test_data_of_redis_8_10_is_imported_in_each_way(port, tmp_path, way):
    options = ["--appendonly", "yes", "--appendfsync", "always", "--aof-use-rdb-preamble", "no"]
    with source_server(tmp_path / "source", *options, binary=redis_8_10()) as source:
        run(source, "CONFIG SET hash-min-template-entries 2")
        fill(source)
        write_newer_data(source)
        assert run(source, "OBJECT ENCODING hash700") == b"template-array"
        if way == "follow":
            with Import(source, port) as importer:
                write_newer_data(source)
                assert (importer.finish(), importer.report.counts["keys copied again"]) == ([], 0)
        elif way in ("psync", "scan"):
            run(source, f"ACL SETUSER default {'-' if way == 'scan' else '+'}psync")
            hypercache(port, "import", "--from", f"127.0.0.1:{source}")
        else:
            run(source, "BGREWRITEAOF" if way == "rewritten aof" else "SAVE")
            wait_until(lambda: info(source)["aof_rewrite_in_progress"] == "0")
            hypercache(port, "import", tmp_path / "source" / ("dump.rdb" if way == "file" else "appendonlydir"))
        assert contents(port) == contents(source)
        assert run(port, "HPEXPIRETIME wlp FIELDS 1 a") == [FAR]
