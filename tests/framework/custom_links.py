"""A port and a link to it, for tests of custom messages."""

import msgspec

from hypercache import Message, connect, listen


def declared(name, message_type, *parts, answer=-1, module="old", **named):
    """Return a message class of the package ``module``. ``named`` has each field's type, or its type and default."""
    fields = [(part.name, object, False) if type(part).__name__ == "TrailingFlag" else part.name for part in parts if part.name]
    fields += [(field, *kind) if isinstance(kind, tuple) else (field, kind) for field, kind in named.items()]
    namespace = {"TYPE": message_type, "ANSWER": answer, "PARTS": parts}
    return msgspec.defstruct(name, fields, bases=(Message,), frozen=True, namespace=namespace, module=module)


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
