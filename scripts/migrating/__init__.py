"""The parts of `scripts/cluster-migration`."""
