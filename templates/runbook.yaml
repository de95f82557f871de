# A runbook of your own: change what you need. Lines that begin with # are comments.
#   drengine explain runbooks                 the manual of this format
#   drengine explain actions                  what a step can do
#   drengine validate NAME.yaml               errors, with line and column
#   drengine plan NAME.yaml --class tabletop --input group=logs --out plan.json
#   drengine run plan.json                    talks it through: a tabletop changes nothing

apiVersion: drengine/v1
kind: Runbook
name: NAME
title: Make a resource group for the logs
situation: the logs have no group        # when to use it, for "drengine runbooks"
description: An example of everything that needs no code.
objectives: {rto: 1h}                    # the report says whether a run took longer

# Values that are given when the plan is made, with --input or in a file.
inputs:
  group:
    type: string
    description: name of the new resource group
  location:
    type: location
    description: its region
    default: westeurope

# A step waits for all steps above it. A step with "needs: [step]" waits only for those.
steps:
  # People bring a short text (kind: note) or any document (kind: file).
  - id: ticket
    title: Open a ticket
    delivery:
      kind: note
      ask: the number of the ticket
    expected: {duration: 5m, source: our estimate}

  # People decide. Give them the role with "drengine key trust … --role service-owner".
  - id: approve
    title: Approve the group
    gate:
      roles: [service-owner]
      ask: "Create ${inputs.group} in ${inputs.location}? Ticket: ${steps.ticket.outputs.text}"
    expected: {duration: 10m, source: our estimate}

  # A command is a list of words; no shell reads it. Its check ends with 0 if the work is done, and
  # with 3 if it is not. After a crash the check decides whether the command runs again.
  - id: make-group
    title: Make the group
    action: command
    with:
      run: [az, group, create, --name, "${inputs.group}", --location, "${inputs.location}"]
      check: [az, group, show, --name, "${inputs.group}"]
    expected: {duration: 1m, source: our estimate}

  # What people do outside the run. It closes the report until it is done.
  - id: work-left
    title: Manual tasks
    work:
      - who: service desk
        do: tell the owners of the logs
    expected: {duration: 5s, source: our estimate}
