"""Links between members: dialing, heartbeats, relays and busy reports."""
