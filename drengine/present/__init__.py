"""Read the present state of a tenant, with only the role Reader. `scan` and `recover` share it.

read      fills the records of `reading`
requests  keeps account of what Azure has responded
"""
