"""Whatever an import leaves out is in its report."""

import io
from types import SimpleNamespace

import pytest

from hypercache.core.dumps import crc64
from hypercache.errors import TransferError
from hypercache.slots import slot_of
from hypercache.transfer.left_out import importable, report_field, report_server
from hypercache.transfer.rdb_file import Field, Key, KeyCommands, RdbReader
from hypercache.transfer.report import Report
from hypercache.values import rdb
from hypercache.values.rdb_modules import encode_module_value
from tests.conftest import NEWER_SERVERS, newer_server, redis_server
from tests.transfer.data import FAR, connect, fill, hypercache
from tests.transfer.test_rdb_file import NOW, file_of

STRING = b"\0\1k\1v"
EXPIRY = b"\xfc" + FAR.to_bytes(8, "little")


def imported(body, header=b"REDIS0014", **options):
    """Return the report for a file, and its entries that have keys."""
    report, keys = Report(), []
    for entry in RdbReader(io.BytesIO(file_of(body, header)).read, "f", reads_modules=True, **options).entries(now_ms=NOW):
        if isinstance(entry, Field):
            report_field(entry, report)
        elif isinstance(entry, Key):
            keys.append((entry.name, entry.deadline, importable(entry.name, entry.dump(), report)))
        elif isinstance(entry, KeyCommands):
            keys += [entry] * entry.count
    return report, keys


def auxiliary(name, value=b"1"):
    return b"\xfa" + rdb.encode_string(name) + rdb.encode_string(value)


def module_data(name, *items):
    return b"\xf7" + b"".join(encode_module_value(name, 1, [2, *items])[1:])


@pytest.mark.parametrize(
    ("body", "note"),
    [
        (auxiliary(b"redis-ver") + auxiliary(b"slot-info") + b"\xfe\0\xfb\1\0\xf4\1\1\0" + STRING, ""),
        (module_data("scdtype00", 0) + module_data("TSDB-TYPE") + module_data("ft_index0", 0), ""),
        (b"\xfe\0\xfb\2\0" + (b"\xf8\5" + STRING) * 2, "idle times and access frequencies"),
        (EXPIRY + b"\xf9\5" + STRING, "idle times and access frequencies"),
        (auxiliary(b"lua", b"return 1") + auxiliary(b"lua", b"return 2"), "cached scripts"),
        (auxiliary(b"mvcc-tstamp\xff") * 2, r"auxiliary field mvcc-tstamp\xff is"),
        (module_data("any-other", 7), "module type any-other"),
    ],
)
def test_harmless_data_gets_one_note(body, note):
    report, _ = imported(body)
    assert ([note in each for each in report.notes], report.omitted) == ([True] if note else [], {})


@pytest.mark.parametrize(("module", "examples"), [("ft_index0", ["products"]), ("Vk-Search", [])])
def test_an_index_definition_in_a_file_is_an_omission(module, examples):
    report, _ = imported(module_data(module, 1, b"products\0"))
    assert [("FT.CREATE" in each["reason"], each["examples"]) for each in report.as_json()["omitted"]] == [(True, examples)]


def test_an_index_definition_at_a_server_is_an_omission():
    report, server = Report(), SimpleNamespace(info=lambda _: {"search_number_of_indexes": "2"})
    report_server(server, report, sends_snapshot=False)
    assert ["FT.CREATE" in reason for reason in report.omitted] == [True]


def test_notes_are_limited():
    report, _ = imported(b"".join(auxiliary(b"%d" % i) for i in range(500)))
    assert (len(report.notes), report.notes[-1]) == (101, "there are further notes")


def test_data_of_a_module_is_an_omission():
    report, _ = imported(module_data("GearsType", 1, b"code"))
    assert [each["examples"] for each in report.as_json()["omitted"]] == [["GearsType"]]


@pytest.mark.parametrize("is_optional", [True, False])
def test_key_is_imported_without_its_module_metadata(is_optional):
    # The name ABCD, the version 1, and the flags.
    spec = (0x001083 << 8 | 1 << 3 | is_optional).to_bytes(4, "little")
    report, keys = imported(EXPIRY + b"\xf3\1" + spec + b"\2\7\5\2xy\0" + STRING)
    assert [(name, deadline, rdb.restore(dump)) for name, deadline, dump in keys] == [(b"k", FAR, b"v")]
    assert rdb.is_valid_dump(keys[0][2], crc64)
    assert (["ABCD" in each for each in (*report.notes, *report.omitted)], bool(report.omitted)) == ([True], not is_optional)


def test_keys_of_slots_that_valkey_was_receiving_are_skipped():
    def migration(first, last):
        return b"\xf3" + rdb.encode_string(b"a" * 40) + b"\1" + rdb.encode_length(first) + rdb.encode_length(last)

    slot = slot_of(b"k")
    body = migration(slot - 1, slot) + STRING + b"\0\5other\1v"
    assert len(imported(body, b"VALKEY080", skips_slot_imports=True)[1]) == 2
    report, keys = imported(body, b"VALKEY080")
    assert ([name for name, *_ in keys], [f"slots {slot - 1}-{slot} " in each for each in report.notes]) == ([b"other"], [True])
    with pytest.raises(TransferError, match="invalid range"):
        imported(migration(0, 1 << 40), b"VALKEY080")


@pytest.mark.trial
@pytest.mark.parametrize("name", NEWER_SERVERS)
@pytest.mark.parametrize("way", ["file", "psync", "scan"])
def test_report_is_the_same_for_each_way_of_importing(node, tmp_path, name, way):
    options = ["--maxmemory-policy", "allkeys-lfu", "--repl-diskless-sync-delay", "0"]
    with redis_server(newer_server(name), tmp_path, *options) as source:
        fill(source)
        run = connect(source).execute_command
        run("SCRIPT", "LOAD", "return 1")
        if name == "Redis":
            run("ARSET", "array", 3, "x")
            run("XADD", "once", "IDMP", "producer", "id", "*", "a", 1)
            run("XADD", "configured", "*", "a", 1)
            run("XCFGSET", "configured", "IDMP-DURATION", 5)
        run("SAVE")
        run("ACL", "SETUSER", "default", "-psync" if way == "scan" else "+psync")
        arguments = [tmp_path / "dump.rdb"] if way == "file" else ["--from", f"127.0.0.1:{source}"]
        result = hypercache(node.resp_port, "import", "--merge", *arguments, status=3 if name == "Redis" else 0)
    reasons = {tuple(each["examples"]): each["reason"] for each in result["omitted"]}
    expected = {"access frequencies": True, "scripts": way != "file", "PSYNC": way == "scan", "XADD IDMP": name == "Redis"}
    assert {word: word in str(result["notes"]) for word in expected} == expected
    assert len(result["notes"]) == sum(expected.values())
    if name == "Redis":
        assert ("type array" in reasons.pop(("array",)), "ids of XADD IDMP" in reasons.pop(("once",))) == (True, True)
        assert connect(node.resp_port).execute_command("XLEN", "once") == 1
    assert reasons == {}
