"""The engine's thread, its timers, and its effects on the host process."""
