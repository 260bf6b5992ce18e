"""Change journal: stamps, outboxes, record encoding, and applying received changes. No I/O."""
