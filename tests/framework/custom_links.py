"""A port and a link to it, for tests of custom messages."""

import re
import shutil

import msgspec

from hypercache import Message, connect, listen


def declared(name, message_type, *parts, answer=-1, module="old", namespace="tests", **named):
    """Return a message class of the package ``module``. ``named`` has each field's type, or its type and default."""
    fields = [(part.name, object, False) if type(part).__name__ == "TrailingFlag" else part.name for part in parts if part.name]
    fields += [(field, *kind) if isinstance(kind, tuple) else (field, kind) for field, kind in named.items()]
    members = {"TYPE": message_type, "ANSWER": answer, "PARTS": parts, "NAMESPACE": namespace}
    return msgspec.defstruct(name, fields, bases=(Message,), frozen=True, namespace=members, module=module)


def upgraded(example, directory, diff):
    """Apply a diff to a copy of an example, and return its source directory."""
    shutil.copytree(example, directory)
    for name, hunks in re.findall(r"\+\+\+ b/(\S+)\n(.*?)(?=^--- |\Z)", diff, re.DOTALL | re.MULTILINE):
        for hunk in hunks.split("@@\n"):
            old, new = ("".join(line[1:] for line in hunk.splitlines(keepends=True) if line[0] != sign) for sign in "+-")
            text = (directory / name).read_text()
            assert text.count(old) == 1
            (directory / name).write_text(text.replace(old, new))
    return directory / "src"


class Links:
    """Opens pairs of links, and closes them."""

    def __init__(self):
        self._opened = []

    async def open(self, messages, handlers, *, callers=None, settings=None, as_members=False):
        """Return the dialled link and the accepted one. ``callers`` are the dialer's messages, if they differ."""
        port = await listen("127.0.0.1:0", messages, handlers, settings)
        link = await connect(port.address, callers or messages, {}, settings, reconnect=False)
        self._opened.append((port, link))
        [accepted] = port.links
        link._connector.link.member = accepted.member = as_members
        return link, accepted

    async def close(self):
        while self._opened:
            port, link = self._opened.pop()
            link.cut("done")
            await link.when_lost()
            for accepted in port.links:
                accepted.cut("done")
                await accepted.when_lost()
            await port.stop()
