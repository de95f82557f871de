"""Run a recovery in the lab, with simulated approvers and custodians.

`drill` is the entry point. It takes a `request`, plays its steps on a `stage`, and returns a
`result`.

    choose                               a user's options become a request
    company, team, durations             what a drill takes from the kit
    own_estate, shortfalls               what it assumes, and what the real recovery would lack
    situations, choices, record_loss     the disaster and the inputs for each runbook
    own_runbooks, lab_names              the company's runbooks in place of the shipped ones
    refusal                              a plan that is refused fails the drill
    last_check                           what the daily check adds, such as its blockers
    estate_notes                         what an estate file keeps of that, for CI
    losses/, loss_kinds                  every loss of an estate, for `--all`
    twin/                                the lab's estate, from an inventory
    people, ceremony                     who answers the gates, and holds the key ceremony
    unplayed_waits                       when a run waits in vain for anyone else
    timekeeper, turns, skip_waits        how the lab's clock moves
    processes, crash                     the engine's process, and its kill for `--crash`
    public                               the functions for a team's own tests
    drill_page                           the page of `--serve`
    keep_result                          the row that reports and `trends` list
    suggest_commands                     what to try next
    repeat_commands, answer_differences  for `lab compare`

May import every package except `cli`.
"""
