"""Send a run's traces and metrics to an OpenTelemetry collector.

`sending` is the entry point, `settings` reads the variables, `spans` computes spans from records,
and `export` sends them.
"""
