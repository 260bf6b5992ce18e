"""Follows ``resp.users_file``, so that a change takes effect without a restart."""

from pathlib import Path
from typing import TYPE_CHECKING

from twisted.logger import Logger

from hypercache.config.saved_text import at_home
from hypercache.errors import ConfigurationError
from hypercache.limits import CREDENTIALS_CHECK_SECONDS
from hypercache.net.auth.users_file import UsersFile
from hypercache.net.reactor.file_watch import FileWatch

if TYPE_CHECKING:
    from twisted.internet.interfaces import IReactorTime

    from hypercache.resp.acl.users import Users

_log = Logger()


class UsersFileWatch(FileWatch):
    """Passes the file to a node's users, now and after each change. Raises ConfigurationError if it is invalid now."""

    def __init__(self, path: str, users: Users, clock: IReactorTime) -> None:
        # twistd may change the directory later.
        path = str(Path(at_home(path)).absolute())
        super().__init__([path], clock=clock, interval=CREDENTIALS_CHECK_SECONDS, changed=self._reread)
        self._users = users
        self._reported = ""
        users.file = UsersFile(path)
        users.read_file()

    def _reread(self) -> bool:
        try:
            self._users.read_file()
        except ConfigurationError as error:
            if self._reported != str(error):
                self._reported = str(error)
                _log.error("keeping the current users: {reason}", reason=str(error))
            return False
        self._reported = ""
        _log.info("resp.users_file was reloaded")
        return True
