"""The general check of ``async`` stores: after any faults, each transaction is whole or absent, and no confirmed one is lost.

It does not cover proxies, flushes, conflict resolvers or failures of storage nodes.
"""
