"""``hypercache keygen``: HMAC keys for node authentication."""

import json
import secrets
import time
from collections.abc import Iterable
from datetime import UTC, datetime
from pathlib import Path
from typing import Final

import click

from hypercache.cli._limits import CREDENTIAL_LEAD_SECONDS, CREDENTIAL_LIFE_DAYS
from hypercache.cli.paths import HomePath
from hypercache.errors import ConfigurationError
from hypercache.net.auth.credentials import ANY_NODE, NodeCredential, instant
from hypercache.net.auth.keyfile import add_key, read_keyring_or_empty
from hypercache.wire.signing import KEY_BYTES

_DAY_SECONDS: Final = 24 * 3600
_LIFE_MAX_DAYS: Final = 100 * 366

_SHARED: Final = """\
Copy the file to every node, readable only by the node's user (mode 600), and add to its settings:
"""

_BOUND: Final = """\
Before the key begins, node {node} needs its line, and no other node's; the nodes that it dials need the lines of all nodes that may
dial them. Files must be readable by the node's user alone (mode 600). In node {node}'s TOML:

[node]
id = {node}
"""

_SETTINGS: Final = """\
[security]
auth = "hmac"
key_file = {file}

For the port to a standby cluster, use a key file of its own, and set only remote.key_file in both clusters.
To rotate, run this command on the file again, later.
"""

_PROGRAM: Final = """\
The key reaches the messages of plug-ins and nothing else. Copy the file to every member. Give the program only the line with the
id {name}, in a file of its own (mode 600), and set its security.auth = "hmac" and security.key_file.
"""

_ROTATION: Final = """\
To rotate:
1. Before {begin} put the new file in the old one's place at every node that has it. It is read within a second;
   nothing restarts.
2. From then on new links use the new key. The old one is valid until it expires; its links are then renewed.
3. When the old key has ended, remove its line.
"""


@click.command()
@click.argument("file", type=HomePath(dir_okay=False, path_type=Path))
@click.option(
    "--node", type=click.IntRange(0, (1 << 64) - 1), default=ANY_NODE, help="Bind the key to this node id; 0 for a shared key."
)
@click.option("--program", metavar="NAME", help="Make the key of a program, which reaches only the messages of plug-ins.")
@click.option(
    "--days",
    type=click.IntRange(1, _LIFE_MAX_DAYS),
    default=CREDENTIAL_LIFE_DAYS,
    show_default=True,
    help="How long the key is valid.",
)
@click.option(
    "--from",
    "begin",
    metavar="DATE",
    help="Start of validity: 2027-01-01 or 2027-01-01T12:00:00Z. [default: now; within a day if it replaces a key]",
)
@click.option("--id", "key_id", metavar="NAME", help="Key id; not secret. [default: derived from the date]")
def keygen(file: Path, node: int, program: str | None, days: int, begin: str | None, key_id: str | None) -> None:
    """Generate an HMAC key and append it to a key file.

    FILE is created if it does not exist.
    """
    if program is not None and (node or not program.strip()):
        raise click.UsageError("--program takes a name, and cannot be combined with --node")
    try:
        keyring = read_keyring_or_empty(file)
        replaced = (
            [each for each in keyring if each.program == program] if program else keyring.of_node(node) + keyring.of_node(ANY_NODE)
        )
        valid_from = _begin(replaced, time.time()) if begin is None else _seconds(begin)
        name = key_id if key_id is not None else f"{instant(valid_from)[:10]}-{secrets.token_hex(2)}"
        credential = NodeCredential(
            name, node, secrets.token_bytes(KEY_BYTES), valid_from, valid_from + days * _DAY_SECONDS, program or ""
        )
        total = len(add_key(file, credential))
    except (ConfigurationError, OSError) as error:
        raise click.ClickException(str(error)) from None
    whose = f"node {node}" if node else "any member"
    if program:
        whose = f"the program {program}"
    click.echo(f"key {name} for {whose}, from {instant(credential.valid_from)} to {instant(credential.valid_to)}")
    click.echo(f"{file} holds {total} {'key' if total == 1 else 'keys'}\n")
    if program:
        click.echo(_PROGRAM.format(name=name), nl=False)
    elif keyring.of_node(node):
        click.echo(_ROTATION.format(begin=instant(valid_from)), nl=False)
    else:
        click.echo(_BOUND.format(node=node) if node else _SHARED)
        click.echo(_SETTINGS.format(file=json.dumps(str(file.resolve()))), nl=False)


def _begin(replaced: Iterable[NodeCredential], now: float) -> float:
    """Return the Unix time at which a new key starts: now, or, if it replaces a key, late enough to distribute it.

    The old key must still be valid for a while then, or its links would expire just when they are to be renewed.
    """
    latest = max((each.valid_to for each in replaced), default=now)
    return float(int(now + min(max(latest - now, 0) / 2, CREDENTIAL_LEAD_SECONDS)))


def _seconds(text: str) -> float:
    try:
        moment = datetime.fromisoformat(text)
    except ValueError:
        raise ConfigurationError(f"{text!r} is not a date; write 2027-01-01 or 2027-01-01T12:00:00Z") from None
    if moment.tzinfo is None:
        if len(text) != len("2027-01-01"):
            raise ConfigurationError(f"{text!r} has no time zone; end it with Z for UTC")
        moment = moment.replace(tzinfo=UTC)
    return moment.timestamp()
