"""The log of frames and the spans of custom messages."""

import re

import pytest
import pytest_twisted
from twisted.internet.defer import Deferred

from hypercache import connect, listen
from hypercache.errors import ConfigurationError, DeadlineError, InternalError
from hypercache.limits import MIB
from tests.framework.custom_links import declared
from tests.framework.test_custom_links_large import security
from tests.net.sockets import turns

Ask, Answer = declared("Ask", 0x90, answer=0x91, depth=int, data=(bytes, b"")), declared("Answer", 0x91, status=str)
MESSAGES = [Ask, Answer]


async def ask_back(context, message):
    await turns(1)
    return await context.link.request(Ask(message.depth - 1)) if message.depth else Answer("{private}")


async def exchange(request, own, other, handle=ask_back, **options):
    port = await listen("127.0.0.1:0", MESSAGES, {Ask: handle}, own)
    link = await connect(port.address, MESSAGES, {Ask: handle}, other, reconnect=False)
    try:
        return await link.request(request, **options)
    finally:
        for each in (link, *port.links):
            each.cut("done")
        await port.stop()


def frames_in(lines):
    return [re.sub(r" 127\.0\.0\.1:\d+", "", line) for line in lines if line.startswith(("sent to", "received from"))]


@pytest.mark.parametrize("kind", ["plain", "tls", "hmac-sha256"])
@pytest_twisted.ensureDeferred
async def test_frames_are_logged_decoded_and_shortened_under_every_layer(tmp_path, log_lines, kind):
    own, other = ({**each, "compression.codec": "zstd"} for each in security(kind, tmp_path))
    await exchange(Ask(0, b"x" * MIB), {**own, "log.frames": "plugins"}, other)
    assert frames_in(log_lines) == [
        f"received from: request 1 Ask(depth=0, data=b'{'x' * 200}'... ({MIB} bytes))",
        "sent to: response 1 Answer(status='{private}')",
    ]


@pytest_twisted.ensureDeferred
async def test_the_log_has_only_the_named_messages(log_lines):
    await exchange(Ask(0), {"log.frames": "answer"}, {})
    assert frames_in(log_lines) == ["sent to: response 1 Answer(status='{private}')"]
    with pytest.raises(ConfigurationError, match="did you mean Answer"):
        await exchange(Ask(0), {"log.frames": "Answr"}, {})


def spans_in(lines):
    pattern = re.compile(r"span (?P<name>.*) [\d.]+ ms trace=(?P<trace>\w+) span=(?P<id>\w+) parent=(?P<parent>\w+)(?P<rest>.*)")
    return [match.groupdict() for line in lines if (match := pattern.match(line))]


@pytest_twisted.ensureDeferred
async def test_a_sampled_request_and_those_of_its_handlers_form_one_trace_of_any_depth(log_lines):
    await exchange(Ask(20), {"tracing.export": "console"}, {"tracing.export": "console", "tracing.sample": 1})
    spans = spans_in(log_lines)[::-1]
    assert [span["name"] for span in spans] == ["request Ask", "Ask"] * 21
    assert [span["parent"] for span in spans] == ["0" * 16, *(span["id"] for span in spans[:-1])]
    assert len({span["trace"] for span in spans}) == 1
    assert not any("error" in span["rest"] or "private" in span["rest"] for span in spans)


@pytest.mark.parametrize(
    ("handle", "raised", "error"),
    [(lambda *_: 1 / 0, InternalError, "0x0007"), (lambda *_: Deferred(), DeadlineError, "DeadlineError")],
)
@pytest_twisted.ensureDeferred
async def test_the_span_of_the_caller_has_its_error(log_lines, handle, raised, error):
    with pytest.raises(raised):
        await exchange(Ask(0), {}, {"tracing.export": "console", "tracing.sample": 1}, handle, timeout=0.01)
    [span] = spans_in(log_lines)
    assert span["rest"].endswith(f"error={error}")


@pytest_twisted.ensureDeferred
async def test_nothing_is_traced_by_default(log_lines):
    await exchange(Ask(1), {"tracing.export": "console"}, {"tracing.export": "console"})
    assert not spans_in(log_lines)


@pytest_twisted.ensureDeferred
async def test_a_listener_samples_the_requests_of_programs(log_lines):
    await exchange(Ask(0), {"tracing.export": "console", "tracing.sample": 1}, {})
    assert [span["name"] for span in spans_in(log_lines)] == ["Ask"]
