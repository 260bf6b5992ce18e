"""The rules of feature levels below 6. Only the replay of an old Raft log needs them (docs/internals/formats.md)."""
