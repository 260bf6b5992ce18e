"""Judges the transactions by the ids that the keys have at the end.

Nothing excuses a violation while one node at a time fails, in a store with two or more replicas.
After any other outage, these do:

- a node has logged that it has merged the slot, or served it without the agreed history;
- for a lost transaction that WAIT has confirmed: all nodes that had it failed before all replicas had it.
"""

from dataclasses import astuple, dataclass
from typing import TYPE_CHECKING, Final

from hypercache.testing.cluster._copies.transactions import TTL_MAX_MS

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from hypercache.testing.cluster._copies.outages import Outages
    from hypercache.testing.cluster._copies.transactions import Key, Transaction

_MARGIN_SECONDS: Final = 0.01


@dataclass
class Tally:
    """Counts the checked transactions and the excused violations."""

    transactions: int = 0
    whole: int = 0
    confirmed: int = 0  # by WAIT
    excusable: int = 0  # transactions for which a violation would have been excused
    excused: int = 0  # violations
    needless_merges: int = 0  # outages of a single node in which a merge was logged

    def __add__(self, other: Tally) -> Tally:
        return Tally(*(mine + theirs for mine, theirs in zip(astuple(self), astuple(other), strict=True)))

    def __str__(self) -> str:
        return (
            f"{self.transactions} transactions, {self.whole} whole, {self.confirmed} confirmed by WAIT; {self.excusable} had an "
            f"excuse, and {self.excused} needed it; {self.needless_merges} failures of a single node led to a merge"
        )


class Verdict:
    """``found`` has the ids in each key. ``skew`` is the maximum clock error in seconds.

    ``is_copy_partial`` says that the standby was promoted while slots were syncing.
    """

    def __init__(self, found: Mapping[Key, set[int]], outages: Outages, *, skew: float, is_copy_partial: bool) -> None:
        self.tally = Tally(needless_merges=sum(bool(each.merged) and not each.complications for each in outages.all))
        self.violations: list[tuple[Transaction, str]] = []  # those without an excuse
        self._found = found
        self._outages = outages
        self._skew = skew
        self._is_copy_partial = is_copy_partial

    def judge(self, transactions: Iterable[Transaction]) -> None:
        """Add to `tally` and `violations`."""
        for each in transactions:
            if each.has_errors:
                continue
            is_excusable = self._may_be_merged(each)
            self.tally.transactions += 1
            self.tally.confirmed += bool(each.confirmed)
            self.tally.excusable += is_excusable
            if any(each.id in self._found[key] for key in each.keys):
                violation = self._torn(each)
                self.tally.whole += not violation
            elif each.confirmed:
                violation = f"lost: WAIT replied {each.confirmed} when the nodes {sorted(each.witnesses)} had it"
                is_excusable = is_excusable or self._have_witnesses_failed(each)
            else:
                continue
            if violation and is_excusable:
                self.tally.excused += 1
            elif violation:
                self.violations.append((each, violation))

    # Violations

    def _torn(self, transaction: Transaction) -> str:
        """Describe the missing part of a transaction of which some part exists, or return an empty string."""
        for key in transaction.keys:
            if transaction.id not in self._found[key] and not any(self._may_remove(each, transaction) for each in key.removers):
                return f"torn: {key} ({key.type}) lacks it"
        removal = transaction.removal
        if removal is not None:
            for each in removal.fields or removal.key.writers:
                if each.id in self._found[removal.key] and each.acknowledged_at < transaction.sent_at:
                    return f"torn: {removal.key} ({removal.key.type}) still has the earlier <{each.id}>"
        return ""

    def _may_remove(self, remover: Transaction, transaction: Transaction) -> bool:
        """Return whether a remover has survived, and can have removed the id of a transaction."""
        removal = remover.removal
        assert removal is not None
        if not any(remover.id in self._found[key] for key in remover.keys):
            return False
        if removal.fields:
            return transaction in removal.fields
        seconds = TTL_MAX_MS / 1000 + 2 * self._skew if removal.ttl_ms else 0.0
        return transaction.sent_at <= remover.acknowledged_at + seconds + _MARGIN_SECONDS

    # Excuses

    def _may_be_merged(self, transaction: Transaction) -> bool:
        if transaction.is_at_source and self._is_copy_partial:
            return True
        slots = transaction.slots
        return any(each.complications and not each.merged.isdisjoint(slots) for each in self._outages.since(transaction.sent_at))

    def _have_witnesses_failed(self, transaction: Transaction) -> bool:
        """Return whether more nodes than WAIT has counted failed before all replicas had it, among them all that had it."""
        start, end = transaction.sent_at, transaction.replicated_at
        if not any(each.complications and each.start <= end for each in self._outages.since(start)):
            return False
        # A node that died before the reply may have had it too.
        died = {node for each in self._outages.since(start) for node in each.died if self._outages.has_failed(node, start, end)}
        is_enough = len(transaction.witnesses | died) > transaction.confirmed
        return is_enough and all(self._outages.has_failed(node, start, end) for node in transaction.witnesses)
