"""Check facts against rules before and after steps, and at gates.

contract, catalogue                      what a rule is, and all rules by id
hsm, target, placement, network, roles   a rebuild's source and target, and who reaches the target
inventory, manual_tasks, deadline        what a run takes from the inventory, leaves to people, and
                                         by when
key_access, vault_repair, undelete       repairs and undeletes
sql, consumers, key_users, late_key      whether consumers can be switched to another HSM
failover, planned_failovers, lost_primary, drop_copies
                                         failover groups, and their reseeding
geo_restore                              the target and the backups of a geo-restore
standby, regions, failback, rehearsal    a second HSM or region, and the way back
new_keys, retire_keys, vaults            rotating, retiring and copying keys
"""
