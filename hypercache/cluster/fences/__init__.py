"""Fences, which keep a node from serving slots that it may have lost."""
