"""Runs of the real engine in which people approve, override and interrupt in any order.

`graphs` chooses a runbook, `play` drives it, and `oracle` and `verifiers` judge what happened.
`tests/properties/test_gates.py` plays the first seeds, and `make gates` many more.
"""
