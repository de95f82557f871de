"""Plan each loss of an HSM in advance, with the planner of `recover`."""
