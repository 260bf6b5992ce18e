"""Run-time settings: validation, CONFIG parameters and reloading."""
