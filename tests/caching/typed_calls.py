"""What mypy must accept and refuse. An unused ignore comment is an error."""

from typing import Any, Self, assert_type

from hypercache.caching import cached, cached_batch


class Users:
    @cached(ttl=60, ignore="self")
    def method(self, number: int) -> str:
        return ""

    @cached(ttl=60, ignore="self")
    async def chained(self: Self, number: int) -> str:
        return ""

    @cached(ttl=60, ignore="self")
    def positional(self, /, number: int) -> str:
        return ""

    @cached(ttl=60, ignore="self")
    def variadic(self, *args: Any, **kwargs: Any) -> str:
        return ""

    @cached(ttl=60, ignore="self")
    def untyped(self, number):  # type: ignore[no-untyped-def]
        return ""

    @classmethod
    @cached(ttl=60)
    def name(cls, number: int, language: str = "en") -> str:
        return ""

    @classmethod
    @cached(ttl=60)
    async def load(cls, number: int) -> str:
        return ""

    @classmethod
    @cached_batch(ttl=60)
    def names(cls, ids: list[int]) -> dict[int, str]:
        return {}

    @staticmethod
    @cached(ttl=60)
    def rate(currency: str) -> float:
        return 1

    @staticmethod
    @cached(ttl=60)
    def constant() -> float:
        return 1

    @staticmethod
    @cached(ttl=60)
    def anything(value: Any) -> float:
        return 1

    @staticmethod
    @cached(ttl=60)
    def same(user: Users) -> float:
        return 1

    @staticmethod
    @cached_batch(ttl=60)
    async def rates(currencies: list[str]) -> dict[str, float]:
        return {}


class Admins(Users): ...


async def main(users: Users) -> None:
    assert_type(users.method(7), str)
    assert_type(Users.method(users, 7), str)
    assert_type(Admins().method.invalidate(7), bool)
    assert_type(await users.chained(7), str)
    assert_type(users.positional(7) + users.variadic(7, a=1) + Users.variadic(users), str)
    assert_type(users.untyped(7), Any)
    assert_type(Users.name(7), str)
    assert_type(Admins.name(7, language="de"), str)
    assert_type(users.name(7, "de"), str)
    assert_type(Users.name.invalidate(7, "de"), bool)
    assert_type(await Users.load(7), str)
    assert_type(await users.load.invalidate(7), bool)
    assert_type(Users.names([7]), dict[int, str])
    assert_type(users.names.keys([7]), list[str])
    assert_type(Users.rate("EUR"), float)
    assert_type(users.rate("EUR"), float)
    assert_type(users.rate.invalidate(currency="EUR"), bool)
    assert_type(users.constant() + Users.constant(), float)
    assert_type(Users.anything(1), float)
    assert_type(users.anything(1), float)
    assert_type(Users.same(users), float)
    assert_type(await users.rates(["EUR"]), dict[str, float])
    assert_type(await Users.rates(["EUR"]), dict[str, float])
    users.method("7")  # type: ignore[arg-type]
    Users.name("7")  # type: ignore[arg-type]
    users.rate(7)  # type: ignore[arg-type]
