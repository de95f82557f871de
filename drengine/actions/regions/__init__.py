"""Extend an HSM to a second region, and find what was lost with a region."""
