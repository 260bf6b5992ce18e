"""Plug-ins declare modules, and convert the RDB types of Redis modules."""

from typing import TYPE_CHECKING

import pytest
from twisted.internet.task import Clock

from hypercache.config import PluginSettings
from hypercache.core.dumps import crc64, dump
from hypercache.plugin_loader import load_plugins
from hypercache.plugin_loader.containment import contained
from hypercache.resp.blobs import Blob
from hypercache.resp.commands.server.summed_info import summed_info
from hypercache.resp.replies import OK
from hypercache.values.rdb import with_footer
from hypercache.values.rdb_modules import Converters, Item, encode_module_value
from tests.filters.clients import parsed
from tests.resp.exchange import EngineClient

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

CONVERTER = """
import ast
from hypercache.resp.blobs import Blob

@implementer(IPlugin, IRDBConverter)
class Converter:
    name, type_name = "some-type", "own"

    def from_rdb(self, encoding, items):
        if encoding == 0:
            raise ValueError("too old")
        if encoding == 1:
            raise KeyError("secret")
        blob = Blob("other" if encoding == 2 else "own")
        blob.splice(0, 0, repr((encoding, items)).encode())
        return blob

    def to_rdb(self, value):
        return ast.literal_eval(value.read(0, len(value)).decode())

converter = Converter()
"""

MODULE = """
@implementer(IPlugin, IModuleDeclaration)
class Module:
    name, version = "echo", 10203

module = Module()
"""


def payload(encoding: int, *items: Item, name: str = "some-type") -> bytes:
    return with_footer(encode_module_value(name, encoding, items), crc64)


@pytest.fixture
def client(plugin_module: Callable[..., Path]) -> EngineClient:
    plugin_module("own", CONVERTER + MODULE)
    plugins, client = contained(load_plugins(PluginSettings(strict=True)), Clock()), EngineClient()
    client.server.config.modules = plugins.modules | {"second": 1}
    client.server.config.converters = Converters(plugins.converters)
    return client


def test_modules_are_in_module_list_hello_and_info(client: EngineClient) -> None:
    listed = parsed(client.run("MODULE", "LIST"))
    assert listed[0] == [b"name", b"echo", b"ver", 10203, b"path", b"", b"args", []]
    assert parsed(client.run("HELLO", 2))[-1] == listed
    text = parsed(client.run("INFO", "modules")).decode()
    assert [line.partition(",api")[0] for line in text.splitlines()] == [
        *("# Modules", "module:name=echo,ver=10203", "module:name=second,ver=1")
    ]
    assert summed_info(text, [text]) == text
    assert parsed(client.run("HELLO", 3))[b"modules"][1] == {b"name": b"second", b"ver": 1, b"path": b"", b"args": []}


def test_dump_and_restore_use_the_format_of_the_module(client: EngineClient) -> None:
    original = payload(1023, b"text", (1 << 64) - 1, 0.1)
    assert client.run("RESTORE", "k", 0, original) == OK
    assert (client.run("TYPE", "k"), parsed(client.run("DUMP", "k"))) == (b"+own\r\n", original)


@pytest.mark.parametrize(
    ("data", "reason", "is_logged"),
    [
        (payload(3, name="elsewhere"), "", False),
        (payload(0), ": a some-type value cannot be read: too old", False),
        (payload(1), ": a some-type value cannot be read: from_rdb of the plug-in some-type failed", True),
        (payload(2), ": a some-type value cannot be read: from_rdb of the plug-in some-type failed", True),
        (with_footer([payload(3)[:10], b"\x09"], crc64), ": a some-type value cannot be read: it is damaged", False),
        (with_footer([payload(3)[:11], b"x"], crc64), ": a some-type value cannot be read: it has trailing data", False),
    ],
    ids=["no converter", "refused", "exception", "wrong type", "unknown tag", "trailing data"],
)
def test_failed_conversion_fails_only_the_restore(
    client: EngineClient, log_lines: list[str], data: bytes, reason: str, is_logged: bool
) -> None:
    assert client.run("RESTORE", "k", 0, data).decode() == f"-ERR Bad data format{reason}\r\n"
    assert (client.run("EXISTS", "k"), client.failures) == (b":0\r\n", [])
    assert any("from_rdb of the plug-in" in line for line in log_lines) is is_logged


@pytest.mark.parametrize("text", [b"raises", b"1024, []", b"1, [-1]", b"1, ['text']", b"None"])
def test_dump_falls_back_to_the_own_format(client: EngineClient, log_lines: list[str], text: bytes) -> None:
    blob = Blob("own", len(text))
    blob.write(0, text)
    client.run("RESTORE", "k", 0, dump(blob))
    assert parsed(client.run("DUMP", "k")) == dump(blob)
    assert any("to_rdb of the plug-in some-type failed" in line for line in log_lines)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (MODULE.replace('"echo"', '"a,b"'), "must consist of letters"),
        (MODULE.replace("10203", '"1.2.3"'), "its version must be an integer"),
        (CONVERTER.replace('"some-type"', '"short"'), "must have 9 letters"),
        (CONVERTER.replace('"some-type"', '"hypercach"'), "is built in"),
        (CONVERTER.replace('"some-type", "own"', '"some-type", "hash"'), "already has an RDB format"),
    ],
    ids=range(5),
)
def test_invalid_declaration_is_not_loaded(plugin_module: Callable[..., Path], text: str, reason: str) -> None:
    plugin_module("own", text)
    (failed,) = load_plugins(PluginSettings(strict=False)).failed
    assert reason in failed.reason
