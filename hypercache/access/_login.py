"""The argument and the result of `hypercache.interfaces.IClientAuthenticator.authenticate`."""

import msgspec
from cryptography.x509 import Certificate

from hypercache.errors import AuthenticationError


class Credentials(msgspec.Struct, frozen=True):
    """A client's attempt to log in."""

    user: str  # the name in AUTH or HELLO; ``default`` if the client has sent only a password
    password: bytes  # the password or token, as the client has sent it
    address: str = ""  # as in CLIENT LIST: ``host:port``
    certificate: Certificate | None = None  # the client's verified certificate, if it has presented one

    def __repr__(self) -> str:
        return f"Credentials(user={self.user!r}, address={self.address!r})"


class Login(msgspec.Struct, frozen=True):
    """Accepted credentials."""

    user: str  # an ACL user that exists and is enabled; otherwise the login fails
    expires: float | None = None  # when the connection is closed unless it has authenticated again, in Unix seconds
    subject: str = ""  # the person or service behind the user, for the audit log


class RefusedLoginError(AuthenticationError):
    """Refuses credentials whose owner is proven, such as an expired token. The user of ``login`` may be empty."""

    def __init__(self, reason: str, login: Login) -> None:
        super().__init__(reason)
        self.login = login
