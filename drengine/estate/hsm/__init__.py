"""Describe an HSM's roles, tags, endpoints and lineage, and decide which HSM is in production."""
