"""Open the kit, and maintain its configuration and people.

The kit is a blob container or shared folder with what a recovery needs: the configuration, people's
public keys and roles, inventories, check results and journals. Owners sign its configuration and
people as a chain of versions. A version's "words" are its fingerprint, in a form that people can
read aloud. Each machine keeps a copy of what it has verified.
"""
