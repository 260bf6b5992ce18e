"""Commands for strings, bitmaps, hashes, lists, sets, sorted sets, geospatial indexes and HyperLogLogs."""
