"""Clients that write to whichever region accepts writes, and check what the other one serves."""

import itertools
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress

from hiredis import ReplyError

from tests.conftest import wait_until
from tests.harness.processes import SocketClient
from tests.standby.pair import UNSHARDED

PAUSE_SECONDS = 0.01
REQUESTS_PER_CONNECTION = 20
STEP_COUNT = 30

# The keys of a bank are a journal, its length and the accounts. Those in the unsharded store are in different slots.
BANKS = {
    0: [[f"{{bank{number}}}{name}" for name in ("journal", "length", "a", "b", "c")] for number in range(12)],
    UNSHARDED: [["journal", "length", *(f"account{number}" for number in range(12))]],
}
TRANSFER = """
redis.call('DECRBY', KEYS[3], 7) redis.call('RPUSH', KEYS[1], ARGV[1]) redis.call('INCRBY', KEYS[4], 7)
return redis.call('INCR', KEYS[2])
"""
AUDIT = """
local sum, length = 0, tonumber(redis.call('GET', KEYS[2]) or 0)
for i = 3, #KEYS do sum = sum + (redis.call('GET', KEYS[i]) or 0) end
return {sum, redis.call('LLEN', KEYS[1]) - length, length}
"""


@contextmanager
def repeating(*jobs):
    """Run each job of (region, database, function) in a thread. The function gets a connection to one node after another."""
    stop = threading.Event()

    def repeat(region, database, function):
        rng = random.Random(1)
        while not stop.wait(PAUSE_SECONDS):
            with suppress(OSError), closing(SocketClient(rng.choice(region.nodes).resp_at)) as client:
                if client.ask("SELECT", database) != b"OK":
                    continue
                for _ in range(REQUESTS_PER_CONNECTION):
                    function(client, rng)
                    if stop.wait(PAUSE_SECONDS):
                        break

    with ThreadPoolExecutor(len(jobs)) as threads:
        results = [threads.submit(repeat, *job) for job in jobs]
        try:
            yield
        finally:
            stop.set()
        for each in results:
            each.result()


class Banks:
    """Transfers between accounts, in a sharded and in an unsharded store. Auditors read the standby's primaries and replicas."""

    def __init__(self, pair):
        self._pair = pair
        self._torn = []
        self._lengths = {database: {} for database in BANKS}  # of each journal, as last read

    @contextmanager
    def running(self):
        payers = [(self._pair.source, database, self._payer(database)) for database in BANKS]
        auditors = [(self._pair.standby, database, self._auditor(database)) for database in BANKS]
        with repeating(*payers, *auditors):
            self.wait()
            yield self
        assert self._torn == []

    def wait(self):
        """Wait until the auditors have seen more transfers in both stores."""
        goals = [(each, sum(each.copy().values()) + STEP_COUNT) for each in self._lengths.values()]
        wait_until(lambda: all(sum(each.copy().values()) >= goal for each, goal in goals), what="more transfers at the standby")

    def assert_whole(self, region):
        for database, banks in BANKS.items():
            audits = [region.run("EVAL_RO", AUDIT, len(keys), *keys, database=database) for keys in banks]
            assert {(balance, missing) for balance, missing, _ in audits} == {(0, 0)}
            assert sum(length for *_, length in audits) >= STEP_COUNT

    @staticmethod
    def _payer(database):
        def pay(client, rng):
            journal, length, *accounts = rng.choice(BANKS[database])
            # The journals soon exceed 8 KiB, and are then replicated as deltas.
            client.ask("EVAL", TRANSFER, 4, journal, length, *rng.sample(accounts, 2), rng.randbytes(500))

        return pay

    def _auditor(self, database):
        def audit(client, rng):
            keys, mode = rng.choice(BANKS[database]), rng.choice(("READONLY", "READWRITE"))
            client.ask(mode)
            reply = client.ask("EVAL_RO", AUDIT, len(keys), *keys)
            if not isinstance(reply, ReplyError):
                self._lengths[database][keys[0]] = reply[2]
                if reply[:2] != [0, 0]:
                    self._torn.append((time.time(), database, keys[0], mode, reply))

        return audit


class Ledger:
    """Writes a new key with each request, and remembers when it was acknowledged."""

    def __init__(self):
        self.acknowledged = {}  # the Unix time in milliseconds, by key
        self.refused = set()  # with READONLY
        self.errors = set()  # all others
        self._numbers = itertools.count()

    def running(self, *regions):
        return repeating(*((region, 0, self._write) for region in regions))

    def wait(self):
        goal = len(self.acknowledged) + STEP_COUNT
        wait_until(lambda: len(self.acknowledged) >= goal, what="more writes")

    @staticmethod
    def keys_at(region):
        return {each.decode() for each in region.run("KEYS", "ledger:*")}

    def _write(self, client, _):
        key = f"ledger:{next(self._numbers)}"
        reply = client.ask("SET", key, "")
        if reply == b"OK":
            self.acknowledged[key] = time.time() * 1000
        elif str(reply).startswith("READONLY"):
            self.refused.add(key)
        else:
            self.errors.add(str(reply))


class Queue:
    """Producers, and consumers that block, in both regions. A consumer moves each job to the list ``done``."""

    def __init__(self):
        self.sent, self.taken = [], []
        self._numbers = itertools.count()

    def running(self, *regions):
        return repeating(*((region, UNSHARDED, job) for region in regions for job in (self._produce, self._consume)))

    def _produce(self, client, _):
        job = b"%d" % next(self._numbers)
        if isinstance(client.ask("RPUSH", "waiting", job), int):
            self.sent.append(job)
        time.sleep(PAUSE_SECONDS)

    def _consume(self, client, _):
        if isinstance(job := client.ask("BLMOVE", "waiting", "done", "LEFT", "RIGHT", 2), bytes):
            self.taken.append(job)
