apiVersion: drengine/v1
kind: Runbook
name: keyvault-pair-rotate
title: Rotate the TDE protector of a failover group that uses two vaults
situation: a failover group's key in two Key Vaults must be rotated
description: >-
  For a failover group of SQL Managed Instances whose TDE keys are in two Key Vaults. Makes a key of
  a new name in the first vault, copies it into the second, and switches the secondary and then the
  primary to it. A new name is needed, because no backup can be restored over a key that exists.
  The old keys stay: logs and backups need them.

inputs:
  first_vault:
    type: string
    description: name of the vault in which the new key is created
  second_vault:
    type: string
    description: name of the vault that gets a copy
  failover_group:
    type: string
    description: name or resource id of the failover group whose instances use these keys
  new_key:
    type: string
    description: name of the new key, such as tde-2027; it must not exist in either vault
  key_type:
    type: string
    choices: [RSA, RSA-HSM]
    description: >-
      must be given if the protector is RSA-HSM, because RSA is a software key; RSA-HSM needs vaults
      of the Premium tier
    default: RSA
  key_size:
    type: string
    choices: ["2048", "3072"]
    description: size of the new key in bits; SQL supports only these sizes
    default: "3072"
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
      new_key: "${inputs.new_key}"
      key_type: "${inputs.key_type}"
      key_size: "${inputs.key_size}"

phases:
  approve: Approve the new key
  create: Create and copy the key
  switch: Switch the SQL instances
  verify: Verify the databases

steps:
  - id: approve-rotation
    title: Approve the new key
    phase: approve
    gate:
      roles: [security-officer]
      facts: [vault-pair, new-key]
      rules: [vault-pair, vault-protection, vault-names, new-key, vault-old-keys]
      ask: >-
        Create the key ${inputs.new_key}, and make it the TDE protector of ${inputs.failover_group}? The
        old keys must be kept as long as the oldest backup.
    expected: {duration: 10m, source: "planning value: people"}

  - id: roles
    title: Read the replication roles
    phase: create
    needs: [approve-rotation]
    action: sql.roles
    with: {group: "${plan.pair.group}"}
    guards:
      before:
        [instances-ready, instances-have-identities, vault-pair, vault-protection, vault-names]

  - id: create-key
    title: Create the new key in the first vault
    needs: [roles]
    action: keyvault.create_key
    with: {kind: "${inputs.key_type}", size: "${inputs.key_size}"}
    guards: {before: [vault-names], after: [vault-protection]}

  - id: copy-keys
    title: Copy the new key into the second vault
    needs: [create-key]
    action: keyvault.copy_keys
    guards: {before: [vault-protection], after: [vault-protection]}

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
        do: keep the old keys enabled in both vaults until every backup that is encrypted with them has expired
