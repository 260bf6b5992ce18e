"""The replicated rules of the default user. The passwords of `resp.password` and CONFIG SET are kept apart from them."""

from typing import Final

import msgspec
from msgspec.structs import replace

from hypercache.resp.acl.rules import UNRESTRICTED_USER, User, changed

_AS_SET: Final = b"as-set"
_REVOKED_MAX_COUNT: Final = 16


class DefaultUser(msgspec.Struct, frozen=True):
    """The default user without its configured passwords. ``own`` has the hashes of those in each method."""

    user: User = UNRESTRICTED_USER
    as_set: bool = True  # only the configured passwords apply; without one, clients need no password
    revoked: tuple[bytes, ...] = ()  # hashes of configured passwords that ACL SETUSER removed

    @classmethod
    def read(cls, rules: bytes | None) -> DefaultUser:
        """Parse the result of `format`. None gives the initial user."""
        if rules is None:
            return cls()
        words = rules.split(b" ")
        revoked = tuple(word[1:] for word in words if word.startswith(b"!"))
        user = changed(User(), [word for word in words if word != _AS_SET and not word.startswith(b"!")], None)
        return cls(user, _AS_SET in words, revoked)

    def format(self) -> bytes:
        """Return the rules to replicate."""
        return b" ".join([*([_AS_SET] if self.as_set else []), *(b"!" + each for each in self.revoked), self.user.format()])

    def at(self, own: tuple[bytes, ...]) -> User:
        """Return the effective user."""
        valid = tuple(each for each in own if each not in self.revoked)
        if self.as_set:
            return replace(self.user, nopass=not own, passwords=valid)
        if valid:
            return replace(self.user, nopass=False, passwords=tuple(dict.fromkeys((*self.user.passwords, *valid))))
        return self.user

    def become(self, user: User, own: tuple[bytes, ...]) -> DefaultUser:
        """Return the state after ACL SETUSER has changed the effective user to ``user``."""
        before = self.at(own)
        if (before.nopass, before.passwords) == (user.nopass, user.passwords):
            passwords = () if self.as_set else self.user.passwords
            return replace(self, user=replace(user, nopass=self.user.nopass, passwords=passwords))
        removed = [each for each in own if each not in user.passwords]
        revoked = [each for each in self.revoked if each not in (*user.passwords, *removed)] + removed
        return DefaultUser(user, as_set=False, revoked=tuple(revoked[-_REVOKED_MAX_COUNT:])).without(own)

    def with_line(self, user: User) -> DefaultUser:
        """Return the state with the user of an ACL file. The configured passwords stay valid, also if it has ``nopass``."""
        return DefaultUser(user, as_set=False, revoked=tuple(each for each in self.revoked if each not in user.passwords))

    def without(self, hashes: tuple[bytes, ...]) -> DefaultUser:
        """Return the state without stored copies of these passwords."""
        return replace(self, user=replace(self.user, passwords=tuple(each for each in self.user.passwords if each not in hashes)))

    def requiring(self, hashes: tuple[bytes, ...], *, only: bool) -> DefaultUser:
        """Return the state after CONFIG SET has set these passwords. With ``only``, the stored ones are removed."""
        kept = replace(self, revoked=tuple(each for each in self.revoked if each not in hashes))
        return replace(kept, user=replace(self.user, passwords=()), as_set=True) if only else kept
