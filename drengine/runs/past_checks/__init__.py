"""Derive an HSM's findings from its past daily checks. Start at `history.HsmHistory.assess`."""
