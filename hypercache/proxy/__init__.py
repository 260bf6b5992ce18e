"""What a proxy does with the commands of its clients (docs/guide/proxy.md)."""
