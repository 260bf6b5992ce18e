"""Construction of the parts that roles are composed of."""
