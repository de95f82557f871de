"""Describe the request of a gate in a few sentences, using only what is signed. No I/O."""

from drengine.actions.gate_wording.describe_request import Prose, describe_request

__all__ = ["Prose", "describe_request"]
