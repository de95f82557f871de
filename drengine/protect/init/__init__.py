"""Set up an estate, and sign later changes to it: `drengine init`."""
