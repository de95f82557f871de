"""Store the journals of runs: chains of hashed records that are only ever appended to.

`engine/journal/sqlite` and `engine/journal/postgres` are the two stores; `engine/journal/store` has
what they share.
"""
