"""Store the journals of runs: chains of hashed records that are only ever appended to.

`sqlite` and `postgres` are the two stores; `store` has what they share.
"""
