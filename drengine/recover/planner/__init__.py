"""Plan the recovery of a lost HSM. The main path is in `find_options`."""
