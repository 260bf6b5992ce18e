"""The general check of ``async`` stores: after any faults, each transaction is whole or absent, and no confirmed one is lost."""
