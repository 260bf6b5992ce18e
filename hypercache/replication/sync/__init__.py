"""Replica synchronization: anti-entropy, repair and slot handover."""
