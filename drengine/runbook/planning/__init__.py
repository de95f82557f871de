"""Freeze a runbook, its inputs and its discoveries as a plan. Start at `planner`."""
