"""Perform what the engine decides."""
