"""Give SQL Managed Instances their keys, switch their protectors, and prove their databases."""
