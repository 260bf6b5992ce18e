"""Replication stream: sends live changes to replicas."""
