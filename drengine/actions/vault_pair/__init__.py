"""Keep the keys of a failover group in a pair of Key Vault vaults.

find_pair     finds the two vaults, and compares their keys
vault_keys    copies the keys, and grants the instances access
vault_links   links the keys to the instances, and switches their protectors
"""
