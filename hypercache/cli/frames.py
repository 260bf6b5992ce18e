"""``hypercache inspect``, ``encode`` and ``schema``: convert frames to text and back."""

import json
import sys
from typing import TYPE_CHECKING, Any, BinaryIO, Final

import click

from hypercache.cli.plugins import known_schema
from hypercache.config.saved_text import lines_of
from hypercache.errors import ConfigurationError, HyperCacheError, MalformedMessageError
from hypercache.wire import SCHEMA, encode_extended
from hypercache.wire.capture import streams_of
from hypercache.wire.header import BASE_VERSION, EXTENDED_VERSION, frame
from hypercache.wire.inspector import Inspection, as_json, as_text
from hypercache.wire.jsonform import extension_of, hex_bytes, message_of

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from hypercache.wire.message import Message
    from hypercache.wire.schema import Schema

_CHUNK_BYTES: Final = 1 << 20
_INPUT: Final = "the input"


def _chunks(file: BinaryIO) -> Iterator[bytes]:
    while chunk := file.read(_CHUNK_BYTES):
        yield chunk


def _unhexed(file: BinaryIO) -> Iterator[bytes]:
    """Decode hex input, ignoring white space."""
    leftover = ""
    try:
        for line in lines_of(file, _INPUT):
            digits = leftover + "".join(line.split())
            even = len(digits) & ~1
            leftover = digits[even:]
            yield bytes.fromhex(digits[:even])
    except ConfigurationError as error:
        raise click.ClickException(str(error)) from None
    except ValueError as error:
        raise click.ClickException(f"the input is not hex: {error}") from None
    if leftover:
        raise click.ClickException("the input has an odd number of hex digits")


def _show(chunks: Iterable[bytes], schema: Schema, as_lines: bool) -> bool:
    """Print every row; return whether all input was valid."""
    inspection = Inspection(chunks, schema)
    for row in inspection.rows():
        if as_lines:
            click.echo(as_json(row))
        else:
            click.echo(as_text(row, inspection.payload_at(row) if row.get("valid") else b""))
    return inspection.sound


@click.command()
@click.argument("file", type=click.File("rb"), default="-")
@click.option("--json", "as_lines", is_flag=True, help="Print one JSON object per line.")
@click.option("--hex", "is_hex", is_flag=True, help="The input is hex digits.")
@click.option("--pcap", "is_capture", is_flag=True, help="The input is a pcap capture; each TCP stream is followed.")
def inspect(file: BinaryIO, as_lines: bool, is_hex: bool, is_capture: bool) -> None:
    """Decode the frames in a file or a packet capture.

    FILE defaults to standard input. Exits with 1 if any byte is not part of a valid frame.
    """
    valid = True
    known = known_schema()
    if is_capture:
        try:
            streams = streams_of(file)
        except MalformedMessageError as error:
            raise click.ClickException(str(error)) from None
        for (source, target), data in streams.items():
            click.echo(json.dumps({"stream": {"from": source, "to": target}}) if as_lines else f"Stream {source} > {target}\n")
            valid &= _show([data], known, as_lines)
    else:
        valid = _show(_unhexed(file) if is_hex else _chunks(file), known, as_lines)
    raise SystemExit(0 if valid else 1)


@click.command()
@click.argument("file", type=click.File("rb"), default="-")
def encode(file: BinaryIO) -> None:
    """Encode JSON lines, as printed by inspect --json, into frames on standard output."""
    out = sys.stdout.buffer
    known = known_schema()
    try:
        for number, line in enumerate(lines_of(file, _INPUT), 1):
            if line.strip():
                out.write(_frame(number, line, known))
    except ConfigurationError as error:
        raise click.ClickException(str(error)) from None


def _frame(number: int, line: str, known: Schema) -> bytes:
    try:
        return frame_of(json.loads(line), known)
    except (HyperCacheError, ValueError, TypeError, KeyError, OverflowError) as error:
        raise click.ClickException(f"line {number}: {error}") from None


def frame_of(row: dict[str, Any], schema: Schema = SCHEMA) -> bytes:
    """Return the frame that a row describes. Raises MalformedMessageError, with the reason, if it could not be sent."""
    if not isinstance(row, dict) or not isinstance(row.get("fields"), dict):
        raise MalformedMessageError("a frame needs an object with name or type, and fields")
    version = row.get("version", EXTENDED_VERSION if "extension" in row else BASE_VERSION)
    cls = _class_of(row, schema)
    if cls is None:
        if version != BASE_VERSION:
            raise MalformedMessageError("an undeclared type can be encoded in version 1 only")
        return frame(version, row["type"], hex_bytes("payload", row["fields"].get("payload")))
    message = message_of(cls, row["fields"])
    if version == BASE_VERSION:
        return message.encode_frame()
    if version == EXTENDED_VERSION:
        return encode_extended(message, extension_of(row.get("extension", {})))
    return frame(version, cls.TYPE, message.encode_payload())


def _class_of(row: dict[str, Any], schema: Schema) -> type[Message] | None:
    name, number = row.get("name"), row.get("type")
    if name is not None:
        cls = schema.by_name(name)
        if cls is None:
            raise MalformedMessageError(f"unknown message {name!r}")
        return cls
    if not isinstance(number, int) or not 0 <= number <= 255:
        raise MalformedMessageError("a frame needs a name, or a type from 0 to 255")
    return schema.by_type(number)


@click.command()
@click.option("--json", "as_data", is_flag=True, help="JSON instead of a table.")
def schema(as_data: bool) -> None:
    """Show the layout of every message type, including those of plug-ins."""
    known = known_schema()
    if as_data:
        click.echo(json.dumps(known.document(), indent=2))
        return
    from rich.console import Console
    from rich.table import Table
    from rich.text import Text

    from hypercache.wire.document import layout

    table = Table("type", "name", "payload, in order")
    for cls in known:
        table.add_row(f"0x{cls.TYPE:02X}", cls.__name__, Text(layout(cls) or "empty"))
    Console().print(table)
