"""Plan, start and show runs."""
