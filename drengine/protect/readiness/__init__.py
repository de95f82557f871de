"""Assess how ready an HSM is, for `ready`, `inventory` and the daily check. Start at `assess`."""
