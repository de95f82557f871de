"""Run the commands of a runbook's `command` steps on this machine. Start at `local`."""
