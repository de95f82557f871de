"""Keep the tables that the workers of a fleet share, and schedule the drills of campaigns.

The commands and the worker are in `cli/fleet`.
"""
