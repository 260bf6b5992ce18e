"""Eviction policies. All but ``s3fifo`` score a small sample of keys.

A policy is a pure function from one `Candidate` to a score. The sampled key with the highest score is evicted, so the cost of an
eviction is independent of the number of keys. Plug-ins provide `hypercache.interfaces.IEvictionPolicy`.
"""

from typing import TYPE_CHECKING, ClassVar, Final, Protocol

import msgspec

from hypercache.config.choices import choose

if TYPE_CHECKING:
    from collections.abc import Mapping


class Candidate(msgspec.Struct, frozen=True, gc=False):
    """One sampled key, as a policy sees it.

    Attributes:
        key: the key.
        idle_ticks: time since its last use, in ticks of 64 ms.
        frequency: the logarithmic use counter, 0 to 255; only kept under policies with ``counts_uses``.
        deadline: Unix milliseconds, 0 for none.
        noise: a fresh random number in [0, 1).
    """

    key: bytes
    idle_ticks: int
    frequency: int
    deadline: int
    noise: float


class EvictionPolicy(Protocol):
    """The policy interface that the store uses."""

    @property
    def name(self) -> str:
        """The name in the configuration."""
        ...

    @property
    def evicts(self) -> bool:
        """False if writes are refused instead of evicting."""
        ...

    @property
    def volatile_only(self) -> bool:
        """True if only keys with a deadline may be evicted."""
        ...

    @property
    def counts_uses(self) -> bool:
        """True if the store must track access frequencies."""
        ...

    def score(self, candidate: Candidate) -> float:
        """Return the key's score. The highest score in a sample is evicted."""
        ...


class NoEviction:
    """``none``: never evicts. A write that needs memory is refused."""

    name: ClassVar[str] = "none"
    evicts: ClassVar[bool] = False
    volatile_only: ClassVar[bool] = False
    counts_uses: ClassVar[bool] = False

    def score(self, candidate: Candidate) -> float:
        """Return 0 for every key."""
        return 0.0


class _Sampled:
    """Base of the policies that sample either all keys or only keys with a deadline."""

    evicts: ClassVar[bool] = True
    counts_uses: ClassVar[bool] = False

    def __init__(self, name: str, *, volatile_only: bool = False) -> None:
        self.name = name
        self.volatile_only = volatile_only


class LeastRecentlyUsed(_Sampled):
    """``lru``: evicts the least recently used key."""

    def score(self, candidate: Candidate) -> float:
        """Return the idle time."""
        return candidate.idle_ticks


class LeastFrequentlyUsed(_Sampled):
    """``lfu``: evicts the least frequently used key."""

    counts_uses: ClassVar[bool] = True

    def score(self, candidate: Candidate) -> float:
        """Return the counter's complement, with idle time as the tie-breaker."""
        return 255 - candidate.frequency + min(candidate.idle_ticks, 0xFFFFFF) / 0x1000000


class RandomChoice(_Sampled):
    """``random``: evicts a random key."""

    def score(self, candidate: Candidate) -> float:
        """Return the candidate's noise."""
        return candidate.noise


class SoonestToExpire(_Sampled):
    """``ttl``: evicts the key that expires soonest, and never a key without a deadline."""

    def score(self, candidate: Candidate) -> float:
        """Return the negated deadline."""
        return -candidate.deadline


class SmallAndMainFifo(_Sampled):
    """``s3fifo``: the table chooses the key (`core/table/s3fifo.pxi`). Keys are sampled only if that key may not be evicted."""

    def score(self, candidate: Candidate) -> float:
        """Return the idle time."""
        return candidate.idle_ticks


NO_EVICTION: Final[EvictionPolicy] = NoEviction()

S3FIFO_CODE: Final = 5
_CODES: Final[Mapping[type, int]] = {
    LeastRecentlyUsed: 1,
    LeastFrequentlyUsed: 2,
    RandomChoice: 3,
    SoonestToExpire: 4,
    SmallAndMainFifo: S3FIFO_CODE,
}
_VOLATILE_CODE: Final = 8


def code_of(policy: EvictionPolicy) -> int:
    """Return the compiled core's code for a policy, or 0 if the policy has to run in Python."""
    code = _CODES.get(type(policy), 0)
    return code | _VOLATILE_CODE if code and policy.volatile_only else code


REDIS_NAMES: Final[Mapping[str, str]] = {
    "noeviction": "none",
    "allkeys-lru": "lru",
    "allkeys-lfu": "lfu",
    "allkeys-random": "random",
    "volatile-ttl": "ttl",
    "volatile-lru": "volatile-lru",
    "volatile-lfu": "volatile-lfu",
    "volatile-random": "volatile-random",
}
"""Maps Redis' ``maxmemory-policy`` values to our policy names."""


def built_in_policies() -> dict[str, EvictionPolicy]:
    """Return the policies that come with HyperCache, by name."""
    policies: list[EvictionPolicy] = [
        NO_EVICTION,
        SmallAndMainFifo("s3fifo"),
        LeastRecentlyUsed("lru"),
        LeastFrequentlyUsed("lfu"),
        RandomChoice("random"),
        SoonestToExpire("ttl", volatile_only=True),
        LeastRecentlyUsed("volatile-lru", volatile_only=True),
        LeastFrequentlyUsed("volatile-lfu", volatile_only=True),
        RandomChoice("volatile-random", volatile_only=True),
    ]
    return {policy.name: policy for policy in policies}


def policy_named(name: str, policies: Mapping[str, EvictionPolicy], what: str = "eviction") -> EvictionPolicy:
    """Return a policy by our name or Redis' (``allkeys-lru`` …), in any letter case. Raises ConfigurationError if unknown."""
    redis_names = {redis: policies[ours] for redis, ours in REDIS_NAMES.items() if ours in policies}
    return choose(what, name, {**redis_names, **policies})
