"""Keep the journal of a run, compute its state from that, and decide what it does next.

A run's state follows from its records alone, so a new process can resume it after a crash. The
engine sends nothing to Azure: `driver` performs what it decides.

    core/      `fold` applies records to the state, `decide` returns the next commands, and
               `lifecycle` has the state machines of a step and of a run; all pure
    state/     the types of records and of a run's state
    journal/   the stores: SQLite and PostgreSQL
    trust/     keys, signatures, and whose approval is accepted

Read a run's state with `run_state.read_state`, or only its record 0 with the store's
`first_record`. A process caches both, so don't change what they return.

To decide something about an error, a finding or a stop, give it a `Trait` from `common/traits`, and
read that with `state/read_traits`. Never search its sentences.

May import only `runbook` and `common`.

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
