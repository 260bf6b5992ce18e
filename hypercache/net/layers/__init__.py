"""Frame layers: pluggable transformations of frames between messages and the socket."""
