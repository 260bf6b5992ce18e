"""A plug-in for type checkers. Each line that ends with "mistake" has one, and no other line has."""

from typing import Never, assert_type

import msgspec

from hypercache import (
    KeyContext,
    KeyRequest,
    Message,
    MessageStream,
    PeerContext,
    PeerLink,
    Plugin,
    ReconnectingLink,
    Request,
    StreamRequest,
    handles,
)


class Left(Message, frozen=True):
    units: int


class Note(Message, frozen=True):
    text: str


class Peek(Request[Left], frozen=True):
    account: str


class Take(KeyRequest[Left], frozen=True):
    STORE = "quotas"
    account: str

    def key(self) -> str:
        return self.account


class Watch(StreamRequest[Left], frozen=True):
    pass


class Chat(StreamRequest[Left | Note, Note], frozen=True):
    pass


class Right(Plugin):
    class Settings(msgspec.Struct):
        units: int = 100

    @handles(Peek)
    def peek(self, context: PeerContext, message: Peek) -> Left:
        return Left(assert_type(self.settings.units, int))

    @handles(Peek)
    async def peek_later(self, context: PeerContext, message: Peek) -> Left:
        return assert_type(await self.request(Take(message.account)), Left)

    @handles(Take)
    def take(self, context: KeyContext, message: Take) -> Left:
        return Left(context.execute("INCR", context.key))

    @handles(Note)
    def note(self, context: PeerContext, message: Note) -> None:
        pass

    @handles(Watch)
    async def watch(self, stream: MessageStream[Never, Left], message: Watch) -> None:
        await stream.send(Left(1))

    @handles(Chat)
    async def chat(self, stream: MessageStream[Note, Left | Note], message: Chat) -> None:
        async for each in stream:
            await stream.send(each)


class Wrong(Plugin):
    class Settings(msgspec.Struct):
        units: int = 100

    @handles(Peek)  # mistake
    def another_response(self, context: PeerContext, message: Peek) -> Note:
        return Note(self.settings.units)  # mistake

    @handles(Peek)  # mistake
    async def no_response(self, context: PeerContext, message: Peek) -> None:
        print(self.settings.unit)  # mistake

    @handles(Peek)  # mistake
    def another_message(self, context: PeerContext, message: Take) -> Left:
        return Left(1)

    @handles(Note)  # mistake
    def another_one_way_message(self, context: PeerContext, message: Left) -> None:
        pass

    @handles(Take)  # mistake
    async def waits_at_a_key(self, context: KeyContext, message: Take) -> Left:
        return await self.request(Peek("ada"))  # mistake

    @handles(Take)  # mistake
    def another_context(self, context: PeerContext, message: Take) -> Left:
        return Left(1)

    @handles(Watch)  # mistake
    async def no_stream(self, context: PeerContext, message: Watch) -> None:
        pass

    @handles(Watch)  # mistake
    async def another_item(self, stream: MessageStream[Never, Note], message: Watch) -> None:
        await stream.send(Left(1))  # mistake


async def call(link: ReconnectingLink, peer: PeerLink) -> None:
    assert_type(await link.request(Peek("ada")), Left)
    assert_type(await peer.request(Take("ada")), Left)
    print((await link.request(Peek("ada"))).text)  # mistake
    await link.request(Peek(1))  # mistake
    async with link.stream(Watch()) as stream:
        async for each in stream:
            print(each.text)  # mistake
        await stream.send(Note("hi"))  # mistake
    assert_type(await anext(peer.stream(Chat())), Left | Note)
