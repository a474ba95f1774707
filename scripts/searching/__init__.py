"""The parts of scripts/search."""
