"""Command metadata for COMMAND: syntax, tips, key specifications and ACL categories."""
