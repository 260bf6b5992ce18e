"""Documents move from and to Redis' formats: import, export and compare."""

import subprocess
from typing import TYPE_CHECKING

import pytest

from hypercache.core.dumps import crc64
from hypercache.plugins.bundled_json import converter
from hypercache.transfer.fingerprints import UnknownCommandError, read_fingerprint
from hypercache.transfer.rdb_file import RDB_HEADER, Key, RdbReader, RdbWriter
from hypercache.values import rdb
from hypercache.values.rdb_modules import Converters, encode_module_value
from tests.conftest import program
from tests.resp.exchange import request
from tests.transfer.data import FAR, connect, hypercache

if TYPE_CHECKING:
    from pathlib import Path

TEXT = b'["aaaaaaaaaaaa"]'

# The type, the id of ReJSON-RL with encoding 3, and the tag of a string.
HEAD = bytes.fromhex("07 81 45e25238df912c03 05")
PLAIN = HEAD + b"\x10" + TEXT + b"\0"
# Redis compresses long strings with LZF, and stores digits as an integer.
COMPRESSED = HEAD + b'\xc3\x0a\x10\x02["a\xe0\x02\x00\x01"]\0'
NUMBER = HEAD + b"\xc0\x2a\0"


def module_data(*items: int | bytes) -> bytes:
    """Return data of the search module that belongs to no key."""
    return b"\xf7" + b"".join(encode_module_value("ft_index0", 24, [1, *items])[1:])


def document(encoding: int, data: bytes) -> bytes:
    return b"".join(encode_module_value("ReJSON-RL", encoding, [data]))


def digest(value: bytes, text: bytes | None = None) -> int:
    """Return the digest of a document at a server that has JSON.GET only if ``text`` is given."""
    replies = {"TYPE": b"ReJSON-RL", "PEXPIRETIME": -1, "DUMP": rdb.with_footer([value], crc64), "JSON.GET": text}
    reader = read_fingerprint(b"k", Converters([converter]))
    name = next(reader)[0]
    try:
        while True:
            name = (reader.throw(UnknownCommandError(name)) if replies[name] is None else reader.send(replies[name]))[0]
    except StopIteration as end:
        return end.value.digest


def test_payloads_that_differ_only_in_their_encoding_compare_equal() -> None:
    assert digest(PLAIN) == digest(COMPRESSED) == digest(document(4, b"\x81\x6c" + b"a" * 12)) != digest(NUMBER)


def test_document_in_a_binary_encoding_is_compared_as_clients_get_it() -> None:
    assert digest(document(9, b"?"), TEXT) == digest(PLAIN) != digest(document(9, b"?"), b"[]")
    assert digest(document(4, b"\1"), b"42") == digest(NUMBER)


def test_order_of_members_is_no_difference_but_order_of_elements_is() -> None:
    texts = b'{"a":[1,2],"b":{"c":1,"d":2}}', b'{"b":{"d":2,"c":1},"a":[1,2]}', b'{"a":[2,1],"b":{"c":1,"d":2}}'
    first, same, other = (digest(document(3, each)) for each in texts)
    assert first == same != other


@pytest.mark.process
@pytest.mark.slow
def test_documents_are_imported_and_exported_and_the_rest_is_listed(node, tmp_path: Path) -> None:
    values = {
        b"compressed": COMPRESSED,
        b"number": NUMBER,
        b"old": b"".join(encode_module_value("ReJSON-RL", 2, [b"{ }", 1, b"index", b"field"])),
        b"binary": b"".join(encode_module_value("ReJSON-RL", 4, [b"\x81\1"])),
        b"newer": b"".join(encode_module_value("ReJSON-RL", 9, [b"\1"])),
        b"invalid": b"".join(encode_module_value("ReJSON-RL", 3, [b"{"])),
        b"series": b"".join(encode_module_value("TSDB-TYPE", 7, [1.5])),
    }
    with (tmp_path / "in.rdb").open("wb") as file:
        writer = RdbWriter(file, RDB_HEADER)
        writer.write(module_data(1, b"products\0", 7, b"title\0") + module_data(0))
        writer.database(0)
        for name, value in values.items():
            writer.write(rdb.file_entry(name, FAR, [value[:1], value[1:]]))
        writer.finish()
    port, run = node.resp_port, connect(node.resp_port).execute_command

    result = hypercache(port, "import", tmp_path / "in.rdb", status=3)
    reasons = {name: each["reason"] for each in result["omitted"] for name in each["examples"]}
    assert (result["keys"], sorted(reasons)) == (4, ["invalid", "newer", "products", "series"])
    assert "encoding 9 is not supported" in reasons["newer"]
    assert "run FT.CREATE" in reasons["products"]
    assert reasons["series"] == "the module type TSDB-TYPE is not supported"
    assert run("JSON.MGET", "compressed", "number", "old", "binary", ".") == [TEXT, b"42", b"{}", b"[1]"]

    assert hypercache(port, "export", tmp_path / "out.rdb")["keys"] == 4
    with (tmp_path / "out.rdb").open("rb") as file:
        keys = {each.name: each for each in RdbReader(file.read, "", reads_modules=True).entries() if isinstance(each, Key)}
    assert (keys[b"compressed"].value, keys[b"compressed"].deadline) == (PLAIN, FAR)
    subprocess.run([program("redis-check-rdb", "redis-tools"), tmp_path / "out.rdb"], check=True, capture_output=True)
    hypercache(port, "import", tmp_path / "out.rdb", "--merge")
    assert run("JSON.MGET", "compressed", "number", "old", ".") == [TEXT, b"42", b"{}"]
    run("FLUSHALL")


@pytest.mark.process
@pytest.mark.slow
def test_documents_of_an_aof_are_merged_unless_the_target_has_their_keys(node, tmp_path: Path) -> None:
    with (tmp_path / "in.aof").open("wb") as file:
        writer = RdbWriter(file, RDB_HEADER)
        writer.database(0)
        writer.write(rdb.file_entry(b"base", 0, [b"\7", document(4, b"\x18\x2a")[1:]]))
        writer.finish()
        file.write(request("json.numincrby", "base", "$", 1) + request("JSON.SET", "new", ".", 1) + request("SET", "plain", "v"))
    port, run = node.resp_port, connect(node.resp_port).execute_command
    run("FLUSHALL")
    run("SET", "new", "own")
    assert "changes 'new', which the target already has" in hypercache(port, "import", tmp_path / "in.aof", "--merge", status=1)
    assert (run("KEYS", "*"), run("GET", "new")) == ([b"new"], b"own")
    run("RENAME", "new", "own")
    assert hypercache(port, "import", tmp_path / "in.aof", "--merge")["omitted"] == []
    assert (run("JSON.MGET", "base", "new", "."), run("MGET", "own", "plain")) == ([b"43", b"1"], [b"own", b"v"])
    run("FLUSHALL")
