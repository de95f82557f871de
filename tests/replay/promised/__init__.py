"""What a commit offers to its users, as a list; and a whole recovery by its command line.

Run as `python -m replay.promised COMMIT` in `tests/`, it writes the samples of a release into
`tests/replay/COMMIT/`, and replaces the list in `tests/replay/offers/`. The tests beside this
package hold today's code to them.
"""
