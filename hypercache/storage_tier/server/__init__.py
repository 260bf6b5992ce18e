"""Storage node: handles reads and writes from cache nodes."""
