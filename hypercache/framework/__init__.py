"""Message services on the cluster protocol, in a node or without one (docs/guide/messages.md).

This package imports no stores, commands or Raft. Its public names are in `hypercache`.
"""
