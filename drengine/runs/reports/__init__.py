"""Write the report of a run, seal its evidence, and track its corrective actions."""
