"""SET throughput in each persistence mode, compared with no persistence."""

from contextlib import ExitStack
from statistics import median
from typing import Final

from benchmarks import load
from benchmarks.processes import node
from benchmarks.report import Row

_MODES: Final = {
    "snapshot": ("persistence.mode=snapshot", "persistence.snapshot_after="),
    "log, no": ("persistence.mode=log", "persistence.fsync=no"),
    "log, everysec": ("persistence.mode=log", "persistence.fsync=everysec"),
    "log, always": ("persistence.mode=log", "persistence.fsync=always"),
}
_REQUESTS: Final = 300_000


def run(rounds: int, quick: bool) -> list[Row]:
    """Return one row per mode."""
    requests = _REQUESTS // (10 if quick else 1)
    with ExitStack() as stack:
        plain = stack.enter_context(node())
        kept = {name: stack.enter_context(node(*_options(*settings))) for name, settings in _MODES.items()}
        rates: dict[str, list[float]] = {}
        for _ in range(rounds):
            for name, server in {"none": plain, **kept}.items():
                rates.setdefault(name, []).append(load.ask(server, "SET KEY VALUE", requests, depth=16).per_second)
    base = median(rates.pop("none"))
    return [Row(f"SET -P 16 with {name}, requests/s", median(own), base, median(own) / base, None) for name, own in rates.items()]


def _options(*settings: str) -> list[str]:
    return [word for each in settings for word in ("--set", each)]
