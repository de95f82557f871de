"""Look up what a step works on: its HSMs and their history, keys, backup storage and inventory."""
