apiVersion: drengine/v1
kind: Runbook
name: keyvault-pair-clone
title: Copy the keys of a failover group to a second Key Vault
situation: the databases of a failover group depend on one Key Vault alone
description: >-
  For a failover group of SQL Managed Instances whose TDE keys are in one Key Vault. Copies the keys
  into a vault in the other region, links both to both instances, and lets each instance take its
  protector from the vault in its own region. The databases stay Online.

inputs:
  first_vault:
    type: string
    description: name of the vault that has the keys now
  second_vault:
    type: string
    description: name of the vault in the other region that receives the copies
  failover_group:
    type: string
    description: name or resource id of the failover group whose instances use these keys
  soak:
    type: duration
    description: how long the databases must stay Online (two key-check cycles are 20 minutes)
    default: 20m

discovery:
  pair:
    source: keyvault.pair
    with:
      first_vault: "${inputs.first_vault}"
      second_vault: "${inputs.second_vault}"
      failover_group: "${inputs.failover_group}"

phases:
  approve: Approve the copy
  create: Copy the keys
  switch: Switch the SQL instances
  verify: Verify the databases

steps:
  - id: approve-clone
    title: Approve copying the keys
    phase: approve
    gate:
      roles: [security-officer]
      facts: [vault-pair]
      rules: [vault-pair, vault-protection, vault-keys, vault-names]
      ask: >-
        Copy the keys from ${inputs.first_vault} to ${inputs.second_vault}? Anyone who may use the keys
        of that vault can then also decrypt these databases.
    expected: {duration: 10m, source: "planning value: people"}

  - id: roles
    title: Read the replication roles
    phase: create
    needs: [approve-clone]
    action: sql.roles
    with: {group: "${plan.pair.group}"}
    guards:
      before:
        [instances-ready, instances-have-identities, vault-pair, vault-protection, vault-keys, vault-names]

  - id: copy-keys
    title: Copy the keys into the second vault
    needs: [roles]
    action: keyvault.copy_keys
    guards: {before: [vault-names], after: [vault-protection]}

  - id: grant
    title: Grant the instances access to the keys of both vaults
    phase: switch
    needs: [copy-keys]
    action: keyvault.grant_identities
    guards: {before: [vault-pair], after: [vault-protection]}

  - id: link-secondary
    title: Link the keys on the secondary
    needs: [grant]
    action: keyvault.link_keys
    with: {group: "${plan.pair.group}", role: Secondary}
    guards: {before: [failover-roles-unchanged], after: [vault-protection]}

  - id: link-primary
    title: Link the keys on the primary
    needs: [link-secondary]
    action: keyvault.link_keys
    with: {group: "${plan.pair.group}", role: Primary}
    guards: {before: [failover-roles-unchanged], after: [vault-protection]}

  - id: switch-secondary
    title: Switch the secondary's protector
    needs: [link-primary]
    action: keyvault.set_protector
    with: {group: "${plan.pair.group}", role: Secondary}
    guards: {before: [failover-roles-unchanged, instances-ready], after: [vault-protection]}

  - id: switch-primary
    title: Switch the primary's protector
    needs: [switch-secondary]
    action: keyvault.set_protector
    with: {group: "${plan.pair.group}", role: Primary}
    guards: {before: [failover-roles-unchanged, instances-ready], after: [vault-protection]}

  - id: prove-databases
    title: Confirm that every database stays online with its region's key
    phase: verify
    needs: [switch-primary]
    action: keyvault.prove_databases
    with:
      group: "${plan.pair.group}"
      watch_ms: "${inputs.soak}"
    expected: {duration: 20m, source: "two key-check cycles of ten minutes"}

  - id: work-left
    title: List the remaining manual tasks
    needs: [prove-databases]
    work:
      - who: security officer
        do: lock the first vault, so that it is not deleted by mistake
        command: az lock create -n keep --lock-type CanNotDelete --resource ${plan.pair.first.id}
      - who: security officer
        do: lock the second vault, too
        command: az lock create -n keep --lock-type CanNotDelete --resource ${plan.pair.second.id}
      - who: security officer
        do: change these keys with keyvault-pair-rotate only, and remove their rotation policies
