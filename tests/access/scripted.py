"""Simulated nodes with authenticators that a test controls, and with their audit events."""

from types import SimpleNamespace

from twisted.internet.defer import Deferred

from hypercache.access import Login
from hypercache.errors import AuthenticationError
from hypercache.plugin_loader import Plugins
from tests.harness.simulated import SimulatedCluster

WRONGPASS = "WRONGPASS invalid username-password pair or user is disabled."


class Scripted:
    """A factory and its authenticator. ``results`` has a result or an exception by password; ``later`` is left unanswered."""

    def __init__(self, name):
        self.name, self.calls, self.pending, self.closed = name, [], [], 0
        self.results = {b"token": Login("billing", subject="alice"), b"refused": AuthenticationError("it is revoked")}

    def authenticator(self, settings, reactor):
        return self

    def authenticate(self, credentials):
        self.calls.append(credentials)
        if credentials.password == b"later":
            self.pending.append(Deferred())
            return self.pending[-1]
        if isinstance(result := self.results.get(credentials.password), Exception):
            raise result
        return result

    def close(self):
        self.closed += 1


class Guarded(SimulatedCluster):
    """Has the authenticators `first` and `second`, the users admin and billing, and no default user."""

    def __init__(self, size=1, *settings, commands=()):
        self.first, self.second, self.events = Scripted("first"), Scripted("second"), []
        self.second.results = {}
        plugins = Plugins(
            commands=commands,
            authenticators={"first": self.first, "second": self.second},
            audit_observers={"own": SimpleNamespace(name="own", on_event=self.events.append)},
        )
        super().__init__(size, "resp.authenticators=first,second", *settings, plugins=plugins)
        self.admin = self.client(1)
        for rules in ("admin on >secret ~* &* +@all", "billing on ~invoice:* &* +@all -@admin", "default off"):
            assert self.admin.ask("ACL", "SETUSER", *rules.split()) == b"OK"
        assert self.admin.ask("AUTH", "admin", "secret") == b"OK"
        self.run(0.5)
        self.events.clear()

    def logged_in(self, *credentials, number=1):
        client = self.client(number)
        assert client.ask("AUTH", *credentials) == b"OK"
        return client

    def token_for(self, seconds, number=1):
        """Return a password that logs billing in for some time."""
        password = b"token %d" % len(self.first.results)
        self.first.results[password] = Login("billing", self.world.machines[number].wall() + seconds, "alice")
        return password
