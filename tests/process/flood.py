"""A plug-in that sends as much as it can, or reads nothing, for `test_memory_of_peers.py`."""

from twisted.internet.defer import Deferred

from hypercache import Message, Plugin, handles


class Download(Message, frozen=True):
    TYPE, OPENS_STREAM = 0x90, True
    size: int


class Upload(Message, frozen=True):
    TYPE, OPENS_STREAM = 0x91, True


class Piece(Message, frozen=True):
    TYPE = 0x92
    data: bytes


class Fetch(Message, frozen=True):
    TYPE, ANSWER = 0x93, 0x94
    size: int


class Fetched(Message, frozen=True):
    TYPE = 0x94
    data: bytes


class Flood(Plugin):
    messages = Download, Upload, Piece, Fetch, Fetched

    @handles(Download)
    async def download(self, stream, message):
        while True:
            await stream.send(Piece(b"x" * message.size))

    @handles(Upload)
    async def upload(self, stream, message):
        await Deferred()

    @handles(Fetch)
    def fetch(self, context, message):
        return Fetched(b"x" * message.size)
