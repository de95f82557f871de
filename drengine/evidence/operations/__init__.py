"""Verify, review, compare, countersign and archive evidence, for the commands that do so."""
