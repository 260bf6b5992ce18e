"""The advice of ``hypercache doctor`` about forwarded commands."""

import pytest

from hypercache.admin._forwarding import forwarding_report
from hypercache.admin.traffic import Traffic, TrafficHistory
from tests.admin.test_diagnosis import findings, member


def node(number, requests, forwarded):
    found = member(number)
    found["report"]["forwarding"] = {"requests_per_second": requests, "forwarded_per_second": forwarded}
    return found


@pytest.mark.parametrize(("requests", "forwarded", "share"), [(3000, 2000, "67%"), (1000, 2500, "100%"), (0, 100, "100%")])
def test_most_commands_being_forwarded_is_only_a_notice(requests, forwarded, share):
    # The third node has sent no report.
    assert findings(node(1, requests, forwarded), node(2, 0, 0), member(3) | {"report": None}) == [
        f"notice: {share} of the commands in the last minute were forwarded to another node"
    ]


def test_little_forwarding_is_no_finding():
    assert findings(node(1, 99, 99), node(2, 0, 0), node(3, 0, 0)) == []
    assert findings(node(1, 1000, 1000), node(2, 1000, 0), node(3, 0, 0)) == []


def test_proxy_does_not_count():
    assert findings(*(node(number, 1, 0) for number in range(3)), node(3, 9000, 9000) | {"type": "proxy"}) == []


def test_report_covers_the_last_minute():
    now, counters = 100.0, Traffic()
    history = TrafficHistory(lambda: counters, lambda: now)
    assert forwarding_report(history) == {"requests_per_second": 0, "forwarded_per_second": 0}
    now, counters = 102.0, Traffic(600, forwarded=400)
    assert forwarding_report(history) == {"requests_per_second": 300, "forwarded_per_second": 200}
    now = 162.0
    assert forwarding_report(history) == {"requests_per_second": 0, "forwarded_per_second": 0}
