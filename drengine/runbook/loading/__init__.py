"""Load a runbook from YAML, merge its extension, and check it. Start at `loader`."""
