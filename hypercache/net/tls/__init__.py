"""TLS for all ports, as a wrapper around any Twisted protocol."""
