"""Create or recover a Managed HSM, give it its security domain, and prove its keys and roles."""
