"""Follows ``resp.password_file`` and ``resp.second_password_file``, so that a password rotates without a restart."""

from typing import TYPE_CHECKING, Final

from twisted.logger import Logger

from hypercache.config._secret_files import read_secret
from hypercache.config.saved_text import at_home
from hypercache.errors import ConfigurationError
from hypercache.limits import CREDENTIALS_CHECK_SECONDS
from hypercache.net.reactor.file_watch import FileWatch

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from twisted.internet.interfaces import IReactorTime

    from hypercache.config import RespSettings

_log = Logger()
_FIRST: Final = "resp.password_file"
_SECOND: Final = "resp.second_password_file"


class PasswordFiles:
    """Calls ``apply`` with the password and the second password when the files change. Relative paths start at ``directory``."""

    def __init__(self, settings: RespSettings, directory: Path, clock: IReactorTime, apply: Callable[[str, str], None]) -> None:
        given = {_FIRST: settings.password_file, _SECOND: settings.second_password_file}
        self._paths = {setting: str(directory / at_home(path)) for setting, path in given.items() if path}
        self._passwords = {_FIRST: settings.password, _SECOND: settings.second_password}
        self._apply = apply
        self._reported = ""
        self._watch = FileWatch(self._paths.values(), clock=clock, interval=CREDENTIALS_CHECK_SECONDS, changed=self._reread)

    def start(self) -> None:
        """Start watching. The files may have changed since the settings were read."""
        if self._paths:
            self._reread()
            self._watch.start()

    def stop(self) -> None:
        """Stop watching."""
        self._watch.stop()

    def _reread(self) -> bool:
        before = self._passwords
        try:
            after = before | {setting: read_secret(setting, path) for setting, path in self._paths.items()}
        except ConfigurationError as error:
            if self._reported != str(error):
                self._reported = str(error)
                _log.error("keeping the current passwords: {reason}", reason=str(error))
            return False
        self._passwords, self._reported = after, ""
        if after != before:
            self._apply(after[_FIRST], after[_SECOND])
        return True
