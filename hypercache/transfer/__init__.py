"""Moving data in and out: import from Redis, backup, restore and export. This code runs in the ``hypercache`` command."""
