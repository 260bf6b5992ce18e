"""The plug-in instances that HyperCache discovers."""

from hypercache_echo.bounded import bounded_add, bounded_get
from hypercache_echo.command import echo_reverse
from hypercache_echo.greeter import Greeter
from hypercache_echo.handler import EchoHandlers
from hypercache_echo.lines import AllLines
from hypercache_echo.passphrase import Passphrase
from hypercache_echo.policy import TmpFirst
from hypercache_echo.tally import Tally

__all__ = ["bounded_add", "bounded_get", "echo_reverse", "greeter", "handlers", "lines", "passphrase", "policy", "tally"]

greeter = Greeter()
handlers = EchoHandlers()
lines = AllLines()
passphrase = Passphrase()
policy = TmpFirst()
tally = Tally()
