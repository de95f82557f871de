"""Parse and evaluate the `${…}` expressions of runbooks. Start at `evaluate`."""
