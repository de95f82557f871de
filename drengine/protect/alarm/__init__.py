"""Wake people when a scan finds an outage: `drengine scan --notify`. It needs only the role Reader.

run        locks the state file, scans, sends, and scans again to confirm a failed read
judge      decides what is news, given `state`; `messages` has the words

The events and senders are those of the probe. What is down is decided by `present.outages`.
"""
