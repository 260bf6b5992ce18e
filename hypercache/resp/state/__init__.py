"""The groups of attributes of `hypercache.resp.context.ServerContext`."""
