"""Twisted networking: the client port, node-to-node links, TLS, authentication and the event loop."""
