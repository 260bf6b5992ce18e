"""The window of requests in flight to a replica."""

from types import SimpleNamespace

from hypercache.replication.send_window import SendWindow


def test_an_ack_that_was_overtaken_does_not_lower_the_confirmed_position() -> None:
    window = SendWindow(4)
    for number in (1, 2):
        window.add_unit(number, SimpleNamespace(size=1, stamp=number))
    window.confirm_unit(2)
    window.confirm_unit(1)
    assert (window.last_confirmed, len(window)) == (2, 0)
