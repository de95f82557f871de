"""Switch disks, storage accounts and servers of SQL Database to another HSM."""
