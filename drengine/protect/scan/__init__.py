"""Show what depends on which key in a tenant, with only the role Reader: `run`.

The package `present` reads the tenant. `findings` and `unchecked` judge that, and `result` holds
what the screen, the page and JSON show.
"""
