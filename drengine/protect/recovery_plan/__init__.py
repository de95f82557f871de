"""Write the recovery plan of an estate, sign it, and keep it current."""
