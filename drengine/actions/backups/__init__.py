"""Back up a Managed HSM, and restore a backup into it."""
