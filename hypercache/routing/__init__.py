"""Request routing: runs each command on the node or nodes that serve its keys."""
