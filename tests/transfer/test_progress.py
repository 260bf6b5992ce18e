"""The progress lines of a transfer without a terminal."""

from types import SimpleNamespace

from hypercache.cli import transfer_progress


def test_lines_have_the_rate_and_the_time_left(monkeypatch, capsys):
    clock = SimpleNamespace(now=100.0, monotonic=lambda: clock.now)
    monkeypatch.setattr(transfer_progress, "time", clock)
    display = transfer_progress.Display(as_json=False)
    display.progress("copying", 0, 400)
    clock.now, display.report.counts["keys"] = 110.0, 20_000
    display.progress("copying", 100, 400)
    assert capsys.readouterr().err == "copying: 2,000 keys/s, 0:00:30 left, 25 % done\n"
    display.lag(300, 0, 0)
    clock.now = 120.0
    display.lag(200, 0, 5000)
    assert capsys.readouterr().out.splitlines()[1] == "following: lag 200 bytes, 500 bytes/s, 0:00:20 left"


def test_lines_have_no_percentage_beyond_the_estimated_total(monkeypatch, capsys):
    clock = SimpleNamespace(now=100.0, monotonic=lambda: clock.now)
    monkeypatch.setattr(transfer_progress, "time", clock)
    display = transfer_progress.Display(as_json=False)
    display.progress("reading", 0, 400)
    clock.now, display.report.counts["keys"] = 110.0, 500
    display.progress("reading", 500, 400)
    assert capsys.readouterr().err == "reading: 50 keys/s\n"
