"""The parts of `scripts/split`."""
