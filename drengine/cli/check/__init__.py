"""Define the commands that look for problems before a loss: `scan`, `check` and `recovery-plan`.

`scan` needs no kit: `scan_screen` shows its result, and `scan_jobs` has its alarm and schedule.
`check` runs the `tasks` of the daily check, and `probe` prints the result of `--probe`.
"""
