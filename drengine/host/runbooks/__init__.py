"""Find, list, show and validate runbooks, without Azure. `library` loads one by name or path."""
