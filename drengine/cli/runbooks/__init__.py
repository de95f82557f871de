"""List, create, check and explain runbooks."""
