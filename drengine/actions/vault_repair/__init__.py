"""Find out why consumers can't use their key in a Key Vault vault, and repair that.

In the order of a run:

    read_vault          reads the vault and its consumers, also for the scan; `manager_keys` and
                        `vault_endpoints` add the keys and the private endpoints
    diagnose_vault      stores the diagnosis, and the requests from `plan_vault_repairs`
    vault_operator      finds the permissions that the operator lacks
    repair_vault        sends the approved requests
    await_vault         waits for what only people can repair
    prove_vault         counts the consumers that have their key; `vault_tasks` lists what is left
"""
