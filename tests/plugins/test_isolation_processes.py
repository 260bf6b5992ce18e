"""On three real nodes with TLS, a plug-in that is slow or has changed its messages does not harm the cluster."""

import pytest

from tests.conftest import wait_until
from tests.harness.processes import ProcessCluster
from tests.plugins.conftest import HEAD

pytestmark = pytest.mark.trial

PLUGIN = """
from twisted.internet.defer import Deferred
from hypercache.resp.replies import bulks

class Greet(Message, frozen=True):
    TYPE, ANSWER = 0x90, 0x91
    PARTS = ({parts}length("words", 4), text("words"))
    {fields}

class Greeted(Message, frozen=True):
    TYPE = 0x91
    words: str

outcomes, waiting = [], []

@implementer(IPlugin, IMessageHandlerFactory, IMessageHandler)
class Greeter:
    name, version, messages = "greeter", "{version}", (Greet, Greeted)
    message_type, requires_auth = Greet.TYPE, True

    def handlers(self, services):
        self.services = services
        return [self]

    def handle(self, context, message):
        if message.words != "wait":
            return Greeted(message.words)
        waiting.append(Deferred())
        return waiting[-1]

greeter = Greeter()

@command("t.greet", arity=3, flags="fast", group="t", summary="Greets each member.")
def greet(session, arguments):
    for link in greeter.services.links():
        for _ in range(int(arguments[2])):
            outcome = link.request(Greet({first}words=arguments[1].decode()), timeout=60)
            outcome.addCallbacks(lambda response: response.words, lambda failure: str(failure.value)).addCallback(outcomes.append)
    return bulks([])

@command("t.outcomes", arity=1, flags="fast", group="t", summary="Lists the outcomes.")
def list_outcomes(session, arguments):
    return bulks([each.encode() for each in outcomes])

@command("t.release", arity=2, flags="fast", group="t", summary="Responds once so many requests wait.")
def release(session, arguments):
    count = len(waiting)
    while count == int(arguments[1]) and waiting:
        waiting.pop().callback(Greeted("released"))
    return bulk(b"%d" % count)
"""
VERSIONS = {
    "1.0": {"parts": "", "fields": "words: str", "first": ""},
    "1.1": {"parts": "", "fields": "words: str\n    ttl: int = 7", "first": ""},
    "2.0": {"parts": 'u32("ttl"), ', "fields": "ttl: int\n    words: str", "first": "7, "},
}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    directory = tmp_path_factory.mktemp("isolation")
    with pytest.MonkeyPatch.context() as patch, ProcessCluster(directory, "plugins.strict=true", tls=True) as cluster:
        for version, changes in VERSIONS.items():
            (plugins := directory / version / "hypercache" / "plugins").mkdir(parents=True)
            (plugins / "greeter.py").write_text(HEAD + PLUGIN.format(version=version, **changes))
            with patch.context() as own:
                own.setenv("PYTHONPATH", str(directory / version), prepend=":")
                cluster.add()
        cluster.wait_ready(1, 2, 3)
        yield cluster


def outcomes_after(cluster, number, start, count):
    wait_until(lambda: len(cluster.ask(number, "T.OUTCOMES")) == start + count, what="the outcomes")
    return sorted(set(cluster.ask(number, "T.OUTCOMES")[start:]))


def assert_counts(cluster, name):
    for turn, number in enumerate((1, 2, 3), 1):
        assert [cluster.ask(number, "INCR", f"{name}:{key}") for key in range(20)] == [turn] * 20


def test_an_added_field_works_and_a_moved_one_names_both_versions(cluster):
    for number, version, field in ((1, b"1.0", b"words"), (2, b"1.1", b"ttl")):
        start = len(cluster.ask(number, "T.OUTCOMES"))
        cluster.ask(number, "T.GREET", "hello", 100)
        refusal = b"the peer refused with 0x0100: Greet of greeter %s does not fit that of greeter 2.0: " % version
        refusal += b"the field '%s' has another place or size" % field
        assert outcomes_after(cluster, number, start, 200) == [b"hello", refusal]
    assert_counts(cluster, "changed")


def test_a_link_is_read_while_thousands_of_requests_wait_in_a_handler(cluster):
    start = len(cluster.ask(1, "T.OUTCOMES"))
    cluster.ask(1, "T.GREET", "wait", 5000)
    wait_until(lambda: cluster.ask(2, "T.RELEASE", -1) == b"5000", what="the requests")
    assert_counts(cluster, "waiting")
    assert cluster.ask(2, "T.RELEASE", 5000) == b"5000"
    assert outcomes_after(cluster, 1, start, 10_000)[0] == b"released"
