"""Which nodes are members: the member table, admission, founding and failure detection."""
