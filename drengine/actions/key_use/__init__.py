"""Find out which managed instances and other consumers use the keys of an HSM."""
