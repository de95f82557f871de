"""Work out what follows from several runs: superseded recoveries, protection and open tasks.

`recoveries` decides which runs belong together, and which recovery superseded which.
`task_checklist` keeps their manual tasks, and `task_closures` says whose closure counts.
"""
