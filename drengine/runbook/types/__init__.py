"""Define runbooks, plans, findings and the catalogue of actions as frozen values."""
