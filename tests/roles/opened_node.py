"""A node that has opened its files, but no ports."""

from twisted.internet.testing import MemoryReactorClock

from hypercache.config import load_settings
from hypercache.roles.assembly import assemble_node
from hypercache.roles.node_context import NodeContext


class OpenedNode:
    def __init__(self, directory, *overrides):
        settings = load_settings(overrides=[f"node.data_dir={directory}", *overrides])
        self.env = NodeContext(settings, MemoryReactorClock(), lambda: None)
        self.identity = self.env.identity
        try:
            self.parts = assemble_node(self.env)
        except Exception:
            self._release()
            raise

    def stop(self):
        self.parts.cluster.consensus.stop()
        self._release()

    def _release(self):
        self.identity.close()
        self.env.reactor.end()
