"""Keep the keys of a failover group in a pair of Key Vault vaults."""
