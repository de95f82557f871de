"""Do in Azure what the steps of a runbook ask for.

A new action is a class in the package of what it changes, such as `hsm` or `sql`, and is listed in
`actions/registry`. `actions/action` defines what it must have. The packages `lookup`, `key_use`
and `inventory` only read and compare, for the actions of all other packages. Azure is reached only
through the interfaces in `azure/ports`.
"""
