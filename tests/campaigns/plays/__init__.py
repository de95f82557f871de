"""Play every value of the lab's open settings: `make drills`.

A *scenario* is a drill that makes the lab ask some of the open questions. Its *plays* are generated
from the settings' values, so that each value is in one. A play passes only if:

- the lab reports that each of its settings has decided something;
- its run stops only where the scenario expects that for a value, and says what is expected;
- after the next step that belongs to the stop, the evidence verifies and says "recovered" (but
  not where the remedy is outside the lab);
- the databases are online by the lab's own state, two key checks later.
"""
