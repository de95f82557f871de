"""Describe a run as values: its steps, what it waits for, and the next commands.

Start with `view.read_run`, and pass its result to `board`, `notices` and `next_commands`. Every
display says whom a run waits for with `waits.waits_of`.
"""
