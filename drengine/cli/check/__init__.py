"""Define the commands that use both the kit and runs: `check` and `recovery-plan`."""
