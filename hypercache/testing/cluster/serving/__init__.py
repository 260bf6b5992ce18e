"""Workloads that check when nodes and proxies serve and confirm. Their clients keep their connections."""
