"""Client port: the Twisted protocol that serves RESP connections."""
