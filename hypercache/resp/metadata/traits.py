"""Command traits: the special rules that apply to a command, declared with ``@command(traits=...)``.

Unlike flags, which must match Redis', traits are not reported to clients. They are members of a set instead of bits of an
`enum.IntFlag`, whose operators are Python calls.
"""

from typing import Final, NewType

Trait = NewType("Trait", str)

# Admission

ALLOW_SUBSCRIBED: Final = Trait("allow_subscribed")
"""Allowed for a subscribed RESP2 client, which cannot distinguish replies from messages."""

ALLOW_PAUSED: Final = Trait("allow_paused")
"""Runs during CLIENT PAUSE ALL."""

DISCOVERY: Final = Trait("discovery")
"""Sent by Sentinel clients to find the primary. If built in, it needs no authentication while ``resp.sentinel_auth`` is off."""

PROBE: Final = Trait("probe")
"""Reports only on the process, so a new member runs it before it has the users (`Users.allows_probes`)."""

COUNTS_AS_WRITE: Final = Trait("counts_as_write")
"""Counts as a write for pauses and read-only scripts, because it updates a cached count or delivers messages."""

READS_STORE: Final = Trait("reads_store")
"""Needs the permission for the selected store, although it has no keys and no data category."""

READS_ALL_STORES: Final = Trait("reads_all_stores")
"""Needs the permission for all stores."""

# Transactions

RUNS_IN_MULTI: Final = Trait("runs_in_multi")
"""Runs immediately inside MULTI instead of being queued."""

NO_MULTI: Final = Trait("no_multi")
"""Forbidden in a transaction, although it lacks the flag ``no_multi``."""

RUNS_TRANSACTION: Final = Trait("runs_transaction")
"""Runs the queued commands. If it is refused, they are discarded."""

NEEDS_PRIMARY: Final = Trait("needs_primary")
"""It is a read that no replica serves, even after READONLY."""

IS_BATCH: Final = Trait("is_batch")
"""Carries the commands of a transaction to another node or into a Raft log."""

JOINS_BATCH: Final = Trait("joins_batch")
"""A session command that a batch on an unsharded store contains, because the commands after it depend on it."""

SELECTS_STORE: Final = Trait("selects_store")
"""Changes the selected store to the one that its first argument names."""

# Execution

SKIP_SLOWLOG: Final = Trait("skip_slowlog")
"""Never in the slow log, because its commands are logged individually or it contains a password."""

SKIP_COMMIT: Final = Trait("skip_commit")
"""Reveals no data despite the flag ``readonly``, so its reply waits for no commit and no lease."""

AUDITED: Final = Trait("audited")
"""Is in the audit log, although it is not in the category ``@admin`` and flushes no store."""

SKIP_AUDIT: Final = Trait("skip_audit")
"""Is not in the audit log despite the category ``@admin``, because clients or replicas send it all the time."""

WAITS: Final = Trait("waits")
"""Its client counts as blocked until the reply, although it waits for no key."""

ASKS_REMOTE: Final = Trait("asks_remote")
"""Waits for another cluster, so a proxy waits longer for its reply."""

SEES_QUEUES: Final = Trait("sees_queues")
"""Sets `Command.sees_queues` for a command whose group and key access do not imply it."""

MAY_PUBLISH: Final = Trait("may_publish")
"""Sets `Command.may_publish` for a command that runs no script."""

FOLLOWS_WRITES: Final = Trait("follows_writes")
"""Sets `Command.follows_writes` for a command that runs no script: other clients act on it, and then read the earlier writes."""

IS_SHARE_QUERY: Final = Trait("is_share_query")
"""A plug-in's query for one node's share of a store (`hypercache.resp.shares.share_query`). Clients cannot call it."""

# Values in Raft stores

IGNORES_VALUE: Final = Trait("ignores_value")
"""Uses a key but not its value, so a draft need not copy a large value."""

USES_STRING_RANGE: Final = Trait("uses_string_range")
"""Uses only a part of a string, so a draft can give it an overlay instead of a copy."""

RESTORES_DUMP: Final = Trait("restores_dump")
"""Its third argument starts a DUMP payload, which a plug-in's type may have to decode."""
