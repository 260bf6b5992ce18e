"""Fences, which keep a node from serving slots that it may have lost.

`monitor` and the fences report events to `hypercache.serving.Serving`. `gates`, `probes` and `reply_fence` apply its decisions.
"""
