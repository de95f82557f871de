"""Define the plain values that all other packages share.

Nothing here reads a clock, a file or the network. Every value is frozen, and all except secrets
can be written as canonical JSON.
"""
