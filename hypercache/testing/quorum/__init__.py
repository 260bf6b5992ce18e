"""Deterministic simulator for `quorum` stores."""
