"""Turn a chain to an HSM's key into the `KeyState` that a result records. It decides nothing.

Results and findings store these sentences, so don't reword them.
"""

from dataclasses import replace
from functools import reduce
from typing import Final

from drengine.common.shell import and_then
from drengine.estate.access.chain import AccessChain, Link, LinkResult, LinkState
from drengine.estate.access.key_state import KeyState, Remedy
from drengine.estate.access.reading import NOT_READ, AccessReading, KeyRead
from drengine.estate.access.verdict import VerdictReason
from drengine.estate.consumers.key_problems import NO_OWN_ROLE
from drengine.estate.consumers.key_users import key_and_version
from drengine.estate.differences.keys import why_unusable

_ABOUT_KEY: Final = (VerdictReason.KEY_UNUSABLE, VerdictReason.KEY_NOT_PROVED)
_NOT_THERE: Final = "is not on the HSM"
_LACKS_OPERATIONS: Final = "doesn't permit both wrapKey and unwrapKey"


def describe_state(reading: AccessReading, chain: AccessChain) -> KeyState:
    """Return a chain's verdict, with what its remedy needs."""
    verdict, links = chain.verdict, chain.links
    state = KeyState.of(verdict, chain.consumer.key_uri)
    keys = [reading.find_key(uri) for uri in chain.access.keys_to_read]
    if keys and links[Link.KEY].state is not LinkState.UNREAD:
        state = replace(state, key_version=_find_version(keys[0]))
    if verdict.reason in _ABOUT_KEY and links[Link.KEY].causes:
        state = replace(state, remedy=_join_remedies(links[Link.KEY]))
    elif verdict.reason is VerdictReason.NO_IDENTITY:
        state = replace(state, remedy=_join_remedies(links[Link.IDENTITY]))
    role = links[Link.ROLE]
    state = replace(
        state,
        working_links=tuple(link for link in Link if links[link].state is LinkState.OK),
        lacks_role=role.state is LinkState.BROKEN,
        has_no_own_role=Link.ROLE in verdict.open_links and role.evidence == NO_OWN_ROLE,
    )

    match verdict.reason:
        case VerdictReason.KEY_UNUSABLE:
            key = next((key for key in keys if _find_problem(key, reading.read_ms)), keys[0])
            problem = _find_problem(key, reading.read_ms) or _LACKS_OPERATIONS
            uri = state.key_uri if key is keys[0] else key.uri
            state = replace(state, key_problem=problem, key_version=_find_version(key))
            return replace(state, text=f"its key {uri} {problem}")
        case VerdictReason.NO_ROLE:
            text = "its identity has no role on the HSM that allows using the key"
        case VerdictReason.FIREWALL:
            text = "the HSM's firewall doesn't admit trusted services"
        case VerdictReason.INACCESSIBLE if verdict.inaccessible and _is_key_unread(keys):
            text = f"{verdict.text}; its key couldn't be checked, and must work before a"
            text += " revalidation can"
        case VerdictReason.KEY_NOT_PROVED:
            text = f"its key version could not be checked: {verdict.text}"
        case VerdictReason.ROLE_NOT_PROVED:
            text = f"the role of its identity could not be checked: {verdict.text}"
        case _:
            text = verdict.text
    return replace(state, text=text)


def _is_key_unread(keys: list[KeyRead]) -> bool:
    return any(key.why_unknown and key.why_unknown is not NOT_READ for key in keys)


def _find_version(key: KeyRead) -> str:
    return key.version.version if key.version else key_and_version(key.uri)[1]


def _find_problem(key: KeyRead, now_ms: int) -> str:
    if key.version is not None:
        return why_unusable(key.version, now_ms)
    return "" if key.why_unknown else _NOT_THERE


def _join_remedies(link: LinkResult) -> Remedy:
    """Return one remedy for all causes of a link."""
    advice = ", and ".join(cause.remedy for cause in link.causes)
    return Remedy(advice, reduce(and_then, (cause.command for cause in link.causes)))
