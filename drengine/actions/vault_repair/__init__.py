"""Find out why consumers can't use their key in a Key Vault vault, and repair that.

`access.read_vault` reads the vault and its consumers. Then, in the order of a run:

    earlier_outages     finds, for the plan, who had lost the key before the vault's deletion
    diagnose_vault      stores the diagnosis, and the requests from `plan_vault_repairs`
    vault_operator      finds the permissions that the operator lacks
    repair_vault        sends the approved requests
    await_vault         waits for what only people can repair
    prove_vault         counts the consumers that have their key; `vault_tasks` lists what is left

A vault shares the diagnosis, the first screen and the revalidation with an HSM. `estate/access` has
the decisions about the vault and its permissions, and `cli/recover/vault` offers the run.

A vault's run has the input `target_vault` and no `target_hsm`, so it never matches an HSM's
incident, lock or inventory. `ctx.target` is then the vault, and `cloud.hsm()` refuses its host. No
request and no printed command may write the whole vault.
"""
