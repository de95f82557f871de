"""Read targets, instances, storage and inventories for the actions of several packages."""
