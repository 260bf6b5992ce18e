"""A member has one request that counts, which is repeated until it succeeds."""

from unittest.mock import Mock

from twisted.internet.task import Clock

from hypercache.replication._requests import NOT_YET, Requests


def test_a_request_replaces_the_earlier_one_and_its_retries() -> None:
    replicator, clock = Mock(**{"ring.view.version": 1, "ask_old.return_value": None}), Clock()
    requests, ask = Requests(replicator, clock), replicator.link_to(2).ask
    handlers = [Mock(return_value=False) for _ in range(3)]
    requests.repeat(2, NOT_YET, handlers[0])
    ask.call_args.args[1](0, NOT_YET)
    for handler in handlers[1:]:
        requests.repeat(2, NOT_YET, handler)
    for call in ask.call_args_list[1:]:
        call.args[1](0, NOT_YET)
    assert [each.call_count for each in handlers] == [1, 0, 1]
    clock.advance(1)
    assert ask.call_count == 4
    requests.cancel()
    ask.call_args.args[1](0, NOT_YET)
    assert (handlers[2].call_count, clock.getDelayedCalls()) == (1, [])
