"""Consumers of HSM keys other than SQL, and the Resource Graph queries that find consumers."""
