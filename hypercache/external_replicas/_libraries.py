"""The function libraries that one replica gets. Their trial loads can take seconds, so a thread waits for them."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from hypercache.net.reactor.interfaces import IReactor
    from hypercache.scripting.libraries import Library
    from hypercache.transfer._libraries import LibraryCheck


class CheckedLibraries:
    """Follows the cluster's libraries, with at most one check at a time.

    Attributes:
        codes: the code of the libraries that passed the last check, by name.
        errors: why the replica may fail to load each of the others.
        known: the libraries of the latest check.
        checking_since: when the running check began; None if there is none.
    """

    def __init__(self, check: LibraryCheck, reactor: IReactor) -> None:
        self.codes: dict[str, bytes] = {}
        self.errors: dict[str, str] = {}
        self.checking_since: float | None = None
        self._check = check
        self._reactor = reactor
        self.known: Mapping[str, Library] | None = None

    def update(self, libraries: Mapping[str, Library], on_checked: Callable[[], None]) -> None:
        """Check the libraries if they have been replaced, and call ``on_checked`` with the new `codes` in place.

        During a check this does nothing, so call it periodically.
        """
        if libraries is self.known or self.checking_since is not None:
            return
        self.known, self.checking_since = libraries, self._reactor.seconds()
        codes = {name: each.code for name, each in libraries.items()}
        if codes:
            self._reactor.callInThread(self._run_check, codes, on_checked)
        else:
            self._finish({}, {}, on_checked)

    def _run_check(self, codes: dict[str, bytes], on_checked: Callable[[], None]) -> None:
        """Run in a thread."""
        try:
            errors = self._check.errors(codes)
        except Exception as cause:  # noqa: BLE001 - the replica must not wait forever
            errors = dict.fromkeys(codes, f"the trial in Lua 5.1 failed: {cause!r}")
        self._reactor.callFromThread(self._finish, codes, errors, on_checked)

    def _finish(self, codes: dict[str, bytes], errors: dict[str, str], on_checked: Callable[[], None]) -> None:
        self.codes = {name: code for name, code in codes.items() if name not in errors}
        self.errors, self.checking_since = errors, None
        on_checked()
