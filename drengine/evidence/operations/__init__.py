"""Take inventories, check readiness, and write, seal and archive evidence."""
