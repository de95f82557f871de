"""Deliver one notification by webhook, mail or chat. `runs/notify` decides which are due.

`addresses` reads and stores the recipients. `attempt` starts `send` in a separate process.
"""
