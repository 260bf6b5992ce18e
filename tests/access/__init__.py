"""Client authenticators, tokens and the audit log."""
