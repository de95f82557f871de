"""Describe a run as values: its steps, what it waits for, and the next commands."""
