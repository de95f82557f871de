"""Recover an HSM after a loss."""
