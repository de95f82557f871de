"""Describe the request of a gate in a few sentences, using only what is signed. No I/O."""

from drengine.app.decisions.prose.request import Prose, describe_request

__all__ = ["Prose", "describe_request"]
