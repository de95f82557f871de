"""Create a plan from a runbook and its inputs."""
