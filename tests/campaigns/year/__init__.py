"""A year of checks, tests and incidents in the lab, and a judge of each quarter's report."""
