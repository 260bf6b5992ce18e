"""Node-to-node links: the Twisted protocol and factory, the handshake, and request dispatch."""
