"""Read and write private keys and certificates."""
