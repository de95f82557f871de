"""Replace a key, and retire its old versions."""
