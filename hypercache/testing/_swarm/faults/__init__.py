"""Faults and operator actions, and the nemesis that injects them."""
