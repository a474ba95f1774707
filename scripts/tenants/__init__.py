"""The parts of `scripts/databases`."""
