"""Links work under a plain `asyncio.run`, without a Twisted reactor."""

import re
import subprocess
import sys

import pytest

from tests.conftest import PATIENCE_SECONDS

PROGRAM = """
import asyncio, os, sys
from hypercache import HandlerError, Message, Plugin, Request, StreamRequest, connect, handles, listen
from hypercache.errors import DeadlineError, InternalError

class Said(Message, frozen=True):
    text: str

class Say(Request[Said], frozen=True):
    text: str

class Echo(StreamRequest[Said, Said], frozen=True):
    pass

class Speaker(Plugin):
    async def start(self):
        await asyncio.sleep(0)
        self.cancelled = asyncio.Queue()

    @handles(Say)
    async def say(self, context, message):
        if message.text == "no":
            raise HandlerError("refused")
        try:
            await asyncio.sleep(600 if message.text == "wait" else 0)
        except asyncio.CancelledError:
            self.cancelled.put_nowait(message.text)
            raise
        return Said(message.text.upper())

    @handles(Echo)
    async def echo(self, stream, message):
        try:
            async for each in stream:
                if each.text == "fail":
                    raise asyncio.CancelledError
                await asyncio.sleep(0)
                await stream.send(each)
        except asyncio.CancelledError:
            self.cancelled.put_nowait("stream")
            raise

async def fails(awaitable, kind):
    try:
        await awaitable
    except kind:
        return True

async def send_one(link, message):
    async with link.stream(Echo()) as stream:
        await stream.send(message)

async def main():
    port = await listen("127.0.0.1:0", plugins=[Speaker])
    cancelled = port.factory.plugins["speaker"].cancelled
    number = port.address.rpartition(":")[2]
    link = await connect(["127.0.0.1:1", f"localhost:{number}"], [Say, Echo])
    assert await asyncio.gather(*(link.request(Say(text)) for text in "ab")) == [Said("A"), Said("B")]
    assert await link.request(Say("c")).asFuture(asyncio.get_running_loop()) == Said("C")
    assert await fails(link.request(Say("no")), HandlerError)
    assert await fails(link.request(Say("wait"), timeout=0.05), DeadlineError)
    assert await fails(asyncio.wait_for(link.request(Say("wait"), timeout=600), 0.05), TimeoutError)
    async with link.stream(Echo()) as stream:
        await stream.send(Said("x" * 5_000_000))
        assert len((await anext(stream)).text) == 5_000_000
    assert sorted([await cancelled.get() for _ in range(3)]) == ["stream", "wait", "wait"]
    assert await fails(send_one(link, Said("fail")), InternalError)
    [accepted] = port.links
    accepted.cut("the test says so")
    await accepted.when_lost()
    await link.when_lost()
    assert await link.request(Say("again")) == Said("AGAIN")
    await link.when_connected()
    await link.close()
    await port.stop()
    return len(os.listdir("/proc/self/fd"))

async def with_the_asyncio_reactor():
    from twisted.internet import asyncioreactor
    asyncioreactor.install(asyncio.get_running_loop())
    await main()

if sys.argv[1] == "installed":
    asyncio.run(with_the_asyncio_reactor())
else:
    if sys.argv[1] == "imported":
        import twisted.internet.reactor
    assert asyncio.run(main()) == asyncio.run(main())
"""


@pytest.mark.process
@pytest.mark.parametrize("reactor", ["none", "imported", "installed"])
def test_requests_streams_cancellation_and_reconnects(reactor):
    command = [sys.executable, "-W", "error", "-c", PROGRAM, reactor]
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_SECONDS, check=False)
    others = re.sub(r"(?s)handling Echo from .*?exceptions\.CancelledError: \s*", "", done.stderr)
    assert (done.returncode, others) == (0, "")
