"""Built-in commands, grouped as in the Redis manual."""
