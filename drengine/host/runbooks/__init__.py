"""List, show and validate runbooks, without Azure."""
