"""Choose how to recover from an outage, and carry the incident through: `drengine recover`.

    planner/    what is lost, the recovery options, and the inputs of the chosen one
    incident/   run the recovery and its follow-up runs: `main_loop.carry_out`; list and report them
    whatif/     the same planner for losses that are only assumed: `forecast`

May import `runs` and the packages below it.
"""
