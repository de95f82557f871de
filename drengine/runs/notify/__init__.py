"""Notify people when a run needs them, fails or ends.

`message` writes the texts. `outbox` decides which messages are due, and queues and claims them;
`notifier` does so in the background. `host/notifications` delivers them.
"""
