"""Finds out whether a node may serve.

The monitors report events to `hypercache.serving.Serving`. `gates` and `probes` apply its decisions.
"""
