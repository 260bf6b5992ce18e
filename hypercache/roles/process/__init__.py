"""The operating system process: launch, signals, limits and systemd."""
