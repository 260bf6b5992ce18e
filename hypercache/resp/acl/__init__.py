"""Access control lists: users, rules and permission checks."""
