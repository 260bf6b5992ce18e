"""The rules of earlier feature levels, which the replay of an old Raft log needs (docs/internals/formats.md)."""
