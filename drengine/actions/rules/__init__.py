"""Check facts against rules before and after steps, and at gates."""
