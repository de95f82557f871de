"""Describe the resources that use an HSM's keys, and decide whether each has its key."""
