"""Protect an HSM before a loss."""
