"""Makes a garbage collection visible on the stack, which otherwise shows only the code that happened to allocate."""


def mark_collection(phase: str, info: dict[str, int]) -> None:
    """Do nothing, as the first of `gc.callbacks`. A thread that has waited for the GIL during the collection gets it here."""
