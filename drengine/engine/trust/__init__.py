"""Decide whose keys and signatures are accepted, for approvals and for sealed bundles."""
