"""Peer authentication: credentials, handshake proofs and the built-in auth providers."""
