"""The `commands` benchmark has a case for every data command, and each case runs and keeps its data at a steady size."""

import re
from itertools import count, cycle
from types import SimpleNamespace
from typing import TYPE_CHECKING

import click
import pytest
from twisted.internet.task import Clock

from benchmarks.case_table import DATA, LOAD_SCRIPTS
from benchmarks.cases import COUNTER, LARGE, RANDOM, REPEATED, Workload
from benchmarks.commands import Selection, summary
from benchmarks.report import Row
from benchmarks.requests import encoded
from benchmarks.variations import VARIATIONS
from hypercache.resp import built_in_commands
from hypercache.resp.execution.fill_lease_issuer import FillLeaseIssuer
from tests.resp.exchange import EngineClient

if TYPE_CHECKING:
    from benchmarks.cases import Data

TABLE = built_in_commands()
ALL_DATA = list({id(data): data for data in (*DATA, *(data for each in VARIATIONS.values() for data in each.data))}.values())
# A large value then has 200 members, which is too many to be packed.
SHARE = 500
ON_CONNECT = {"hello", "auth", "select", "ping", "info", "command", "config|get", "client|setname", "client|setinfo", "client|id"}
WITHOUT_LARGE_VALUE = {"incr", "decr", "incrby", "decrby", "incrbyfloat", "flushall"}
LENGTHS = {b"string": "STRLEN", b"hash": "HLEN", b"list": "LLEN", b"set": "SCARD", b"zset": "ZCARD", b"stream": "XLEN"}


def measured(kinds: list[Data]) -> set[str]:
    requests = [[word.encode() for word in words] for data in kinds for case in data.cases for words in case.commands]
    return {TABLE.resolve(request).name for request in requests}


def data_commands() -> set[str]:
    entries = [each for entry in TABLE.commands.values() for each in entry.subcommands.values() or [entry]]
    public = [each for each in entries if not each.between_nodes and "admin" not in each.flags]
    return {each.name for each in public if each.flags & {"readonly", "write"}} - {"lolwut"}


def test_every_data_command_has_a_case() -> None:
    assert len(data_commands()) > 200
    assert (data_commands() | ON_CONNECT) - measured(ALL_DATA) == set()


def test_every_data_command_has_a_case_on_a_large_value() -> None:
    assert data_commands() - measured([data for data in ALL_DATA if LARGE in data.sizes]) <= WITHOUT_LARGE_VALUE


class Targets(list):
    """Accepts the keys of MIGRATE, without any connection."""

    def send(self, target, requests, done) -> None:
        done([b"+OK"] * len(requests), "")


class Driver(EngineClient):
    """Sends a workload's requests as `load.c` does, and fails on an error reply."""

    def __init__(self, workload: Workload) -> None:
        super().__init__(table=TABLE)
        self.server.local.targets = Targets()
        self.server.local.fill_leases = FillLeaseIssuer(Clock(), self.server.rng)
        self._libraries = {}
        self.server.cluster.libraries = SimpleNamespace(all=lambda: self._libraries, change=self._add_libraries)
        self._numbers, self._counter, self._number = cycle(range(workload.numbers)), count(10**15), 0
        for request, times in ((LOAD_SCRIPTS, 1), *workload.creation()):
            self.send(request, times)

    def send(self, request: str, times: int) -> None:
        text = encoded(request.replace("TARGET", "1"), "hypercache")
        for _ in range(times):
            filled = re.sub(f"{RANDOM}|{REPEATED}", self._key, text.replace(COUNTER, str(next(self._counter))))
            reply = self.raw(filled.encode("latin-1"))
            assert reply, request
            assert not self.failures
            assert not re.findall(rb"(?:^|\r\n)(-[A-Z]+ .*)", reply), request

    def _add_libraries(self, done, add, **_) -> None:
        self._libraries = {library.name: library for library in add}
        done(b"+OK\r\n")

    def _key(self, placeholder: re.Match[str]) -> str:
        if placeholder[0] == RANDOM:
            self._number = next(self._numbers)
        return f"{self._number:016}"

    def sizes(self) -> dict[bytes, bytes]:
        """Return the length of each value, and of a stream's list of pending entries."""
        sizes = {}
        for key in self.run("KEYS", "*").split()[2::2]:
            sizes[key] = self.run(LENGTHS[self.run("TYPE", key)[1:-2]], key) + self.run("XPENDING", key, "workers")[:12]
        return sizes


@pytest.mark.parametrize(
    "workload", [Workload(data, size, SHARE) for data in ALL_DATA for size in data.sizes], ids=lambda workload: workload.label
)
def test_each_case_runs_without_error_and_keeps_the_size_of_its_data(workload: Workload) -> None:
    driver = Driver(workload)
    for case in workload.data.cases:
        request = workload.request(case.request)
        if case.request.startswith("OBJECT FREQ"):
            driver.session.store.table.counts_uses = True
        # The first requests may create a destination.
        driver.send(request, 2)
        before = driver.sizes()
        driver.send(request, 2)
        assert case.grows or driver.sizes() == before, case.request


def test_a_workload_creates_as_many_members_as_its_cases_use() -> None:
    (data,) = (data for data in DATA if data.name == "sorted set")
    small, large = (Driver(Workload(data, size, SHARE)) for size in data.sizes)
    assert small.run("ZCARD", f"{1:016}") == b":10\r\n"
    assert large.run("ZCARD", "large") == b":200\r\n"


def test_only_selects_by_command_size_and_set_up() -> None:
    selection = Selection(["hstrlen", "LARGE", "three"])
    chosen = [(workload.label, [case.request for case in cases]) for workload, cases in selection.workloads("plain", 1)]
    assert (selection.setups, selection.variations, chosen) == (["three"], ["plain"], [("large hash", ["HSTRLEN KEY MEMBER"])])
    with pytest.raises(click.UsageError, match="no part hsett"):
        Selection(["HSETT"])


def test_the_summary_has_the_geometric_mean_and_then_the_worst_case() -> None:
    mean, worst, _ = summary("one node", [("plain", Row("a", 1, 2, 0.5, 3)), ("plain", Row("b", 8, 1, 8, 3))], 1.0)
    assert (mean.ratio, mean.verdict, worst.what) == (pytest.approx(2), "missed", "one node, b")
