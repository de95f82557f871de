"""Drive a run: decide what is next, do it, and record it in the run's journal.

A run's state is computed from its records alone, so a new process can resume it after a crash.

Where a run is created and driven (`runs/drive` calls both):

- `create_run.create_run` writes record 0 and reserves the run's target HSMs.
- `driver.drive` is the loop. `core/decide` returns commands, `send` and `perform` carry them out,
  `chain` appends their records, and `core/fold` applies those to the state.

Where a request is sent:

- `send._send_once` makes the last checks, records the intent, sends, and records the response.
- `send.probe` and `core/decide._decide_in_doubt` reconcile a step whose response was lost.
- `hosts` keeps two hosts from sending for the same run.

Where an approval is checked:

- when it arrives: `inbox.check_signature` checks its signature (`engine/trust/check_approval`), and
  `core/signals.judge` its role and whether it is for the gate's current request;
- before each request: `core/gates` says which gates guard the step, and `check_gates` checks that
  their approvals are still valid and that the approved facts are unchanged.

`core/` is pure; `core/lifecycle` defines the statuses of a step and of a run.

Terms:

- chain: the hash-linked records of one run; each child run has its own.
- opening: a process takes the run's lease, to start or resume it.
- signal: a request to a run, such as an approval or a pause. It waits in the run's inbox.
- gate, delivery: a step that waits for approvals, or for a file.
- guard: a rule that must hold before or after a step.
- probe: a read that checks whether a step's effect already exists.
- intent: the record that is durable before a request is sent.
- in doubt: the response was lost. The request is not sent again while it may still take effect.
- quiet period: how long the effect of a request may stay invisible.
- outage: a transient failure that is retried for a limited time, which errors store as
  `patience_ms`. Other transient failures are retried a limited number of times.
- fan-out: a step that runs child runs.
- parked: a child run that has stopped in this process without ending.
- holder tag: a tag on the target HSM that says which host may send the run's requests.
- generation: how often a group of steps was restarted because its result had become stale.
"""
