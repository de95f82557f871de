"""Mark a standby HSM, and keep its keys up to date."""
