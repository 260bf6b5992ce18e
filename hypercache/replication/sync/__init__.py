"""Brings replicas in sync and keeps them equal: catch-up, joining and background repair."""
