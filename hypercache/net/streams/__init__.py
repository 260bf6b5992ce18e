"""Stream multiplexing and message fragmentation on a link."""
