"""Request execution: the engine, pipelines, transactions and blocking."""
