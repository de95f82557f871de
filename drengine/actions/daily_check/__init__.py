"""Perform the steps of the daily check: backup, inventory and findings. Start at `readiness`."""
