"""The parts of `scripts/machines`."""
