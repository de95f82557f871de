"""Define the formats of `drengine.yaml` and the kit, and decide which files in a kit are valid.

The kit is untrusted transport: someone who can write to it may make it useless, and must gain
nothing else. `chain` decides which version counts.
"""
