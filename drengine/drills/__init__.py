"""Run a recovery in the lab, with simulated approvers and custodians.

`drill` is the entry point. `situations` has the disaster and the inputs for each runbook, `people`
answers the gates, and `timekeeper` moves the lab's clock.

May import every package except `cli`.
"""
