"""The parts of `scripts/neighbours`. `loads` has the busy applications."""
