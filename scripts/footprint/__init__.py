"""The parts of `scripts/memory`."""
