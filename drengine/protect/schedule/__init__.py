"""The scheduled jobs: their files, their notifications, and the refresh of the standby."""
