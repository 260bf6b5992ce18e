"""Workload of transfers between accounts, whose sum must stay 0 for the readers of both clusters."""

from typing import TYPE_CHECKING, Any, Final

from hypercache.testing.cluster.standby.pair import is_error
from hypercache.testing.cluster.standby.workload import Workload

if TYPE_CHECKING:
    from hypercache.testing.cluster.standby.pair import Command, Pair
    from hypercache.testing.cluster.world import World

_BANKS_COUNT: Final = 3
_ACCOUNTS_COUNT: Final = 12
_BALANCE_BYTES: Final = 12
_TRANSFER_SECONDS: Final = 0.04
_AUDIT_SECONDS: Final = 0.06
_TRANSFER: Final = b"""
local amount = ARGV[1] == 'all' and (tonumber(redis.call('GETRANGE', KEYS[1], 0, 11)) or 0) or ARGV[1]
for index, key in ipairs(KEYS) do
    local balance = tonumber(redis.call('GETRANGE', key, 0, 11)) or 0
    if string.match(key, '[048]$') then redis.call('SETRANGE', key, 9000, ' ') end
    redis.call('SETRANGE', key, 0, string.format('%-12d', balance + (index == 1 and -amount or amount)))
end
if ARGV[1] == 'all' then redis.call('DEL', KEYS[1]) end
return 1
"""
"""It makes some accounts large, so that their changes are deltas. It deletes an account that it has emptied."""


class Accounts(Workload):
    """Each bank's accounts share a slot of a sharded store. With ``across_slots`` there is one bank, in an unsharded store."""

    def __init__(self, pair: Pair, store: str, *, across_slots: bool) -> None:
        super().__init__(pair)
        self._store = store
        self.may_be_torn = False  # whether a forced promotion has reported slots that were `syncing`
        banks = ["bank"] if across_slots else [f"{{bank{number}}}" for number in range(_BANKS_COUNT)]
        self._banks = [[f"{bank}:{number}" for number in range(_ACCOUNTS_COUNT)] for bank in banks]
        pair.require(pair.source, "HYPERCACHE.STORE", "SET", store, "SHARDING", "off" if across_slots else "on")
        self._repeat(self._transfer, _TRANSFER_SECONDS)
        self._repeat(self._audit, _AUDIT_SECONDS)

    def check(self) -> None:
        """Audit all banks in both clusters."""
        for world in self._pair.worlds:
            for bank in self._banks:
                self._check_sum(world, self._pair.require(world, "MGET", *bank, store=self._store))

    def _transfer(self) -> None:
        random = self._random
        accounts = random.sample(random.choice(self._banks), 2)
        amount = "all" if random.random() < 0.25 else random.randint(1, 100)
        self._send(self._pair.source, [("SELECT", self._store), ("EVAL", _TRANSFER, 2, *accounts, amount)])

    def _audit(self) -> None:
        pair, random = self._pair, self._random
        world = pair.source if pair.is_copying or random.random() < 0.2 else pair.standby

        def on_reply(reply: Any) -> None:
            if not is_error(reply) and not (pair.is_copying and world is pair.standby):
                self._check_sum(world, reply)

        setup: list[Command] = [("READONLY",)] if random.random() < 0.5 else []
        self._send(world, [("SELECT", self._store), *setup, ("MGET", *random.choice(self._banks))], on_reply)

    def _check_sum(self, world: World, values: list[bytes | None]) -> None:
        balances = [int(value[:_BALANCE_BYTES]) if value else 0 for value in values]
        if sum(balances) and not self.may_be_torn:
            role = "source" if world is self._pair.source else "standby"
            self._pair.violated(f"a reader at the {role} sees part of a transfer: {balances}")
