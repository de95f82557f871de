"""Compute the facts of a run from its journals and its plan.

A chain is the hash-linked journal of one run, root or child; record 0 is its first record.
Nothing here reads a clock, a file or a store, so that everyone who has the journals gets the
same facts.
"""
