"""Notify people by webhook, mail or chat when a run needs them, fails or ends.

`addresses` reads and stores the recipients, and `message` writes the texts. `outbox` decides which
messages are due, and queues and claims them; `notifier` does so in the background. `attempt` starts
`send`, which delivers one message in a separate process.
"""
