"""A quota service. Each account may take a number of units in each period."""

from typing import Annotated

import msgspec

from hypercache import HandlerError, KeyContext, KeyRequest, Message, PeerContext, Plugin, Request, Spec, handles


class ExhaustedError(HandlerError):
    """The account has too few units left."""


class Left(Message, frozen=True):
    """What remains of an account's quota."""

    units: int


class Take(KeyRequest[Left], frozen=True):
    """Takes all of some units, or none."""

    ERRORS = (ExhaustedError,)
    account: str
    units: Annotated[int, msgspec.Meta(ge=1)] = 1

    def key(self) -> str:
        """Return the key that counts the account's units."""
        return f"quota:{self.account}"


class Peek(Request[Left], frozen=True):
    """Asks what remains."""

    account: str


class Quota(Plugin):
    """Grants the units."""

    class Settings(msgspec.Struct):
        """The section [plugins.quota]."""

        units: Annotated[int, Spec(min=1)] = 100
        period: Annotated[int, Spec(min=1)] = 3600  # seconds

    @handles(Take)
    def take(self, context: KeyContext, message: Take) -> Left:
        """Run at the key's primary, where no other command runs meanwhile."""
        left = self.settings.units - int(context.execute("GET", context.key) or 0)
        if message.units > left:
            raise ExhaustedError(f"{message.account} has {max(left, 0)} units left")
        context.execute("INCRBY", context.key, message.units)
        context.execute("EXPIRE", context.key, self.settings.period, "NX")
        return Left(left - message.units)

    @handles(Peek)
    async def peek(self, context: PeerContext, message: Peek) -> Left:
        """Run at the member that has got the request."""
        used = await self.execute("GET", Take(message.account).key())
        return Left(max(self.settings.units - int(used or 0), 0))
