"""Read the facts that rules check and that people approve at gates.

A fact must be the same as long as nothing has changed, because an approval is bound to it. So
it contains no time of reading and no request id, and its lists are sorted.

These are the facts that many runbooks share. The others are beside the actions that they guard.
"""
