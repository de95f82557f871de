"""Ask managed instances whether they can use their TDE protector now. Nothing is changed.

The daily check validates, and so does `recover` before it says that there is nothing to recover. A
recovery validates the instances that it didn't switch and whose databases were never inaccessible.
A what-if and a tabletop never do. A switch validates the new key first: an error about the key, the
role or the network stops it, and no result within five minutes is a warning.
"""

from collections.abc import Mapping
from typing import Final

from drengine.azure.ports import Cloud
from drengine.common.gather import each
from drengine.estate.consumers.key_validation import KeyValidation
from drengine.runbook.types.runbook import RunClass

_AT_ONCE: Final = 64
"""A validation mostly waits for Azure, so more run at once than reads do."""


async def validate_protectors(
    cloud: Cloud, protectors: Mapping[str, str], run_class: RunClass
) -> dict[str, KeyValidation]:
    """Return the result of Azure's key validation for each instance, by its id.

    Parameters:
        protectors: instance id -> the URI of its protector.
    """
    if run_class is RunClass.TABLETOP:
        return dict.fromkeys(protectors, KeyValidation(why_untested="a tabletop only reads"))
    results = await each(
        lambda instance: cloud.sql.validate_key(instance, protectors[instance]),
        list(protectors),
        at_once=_AT_ONCE,
    )
    return dict(zip(protectors, results, strict=True))


def group_untested(validations: Mapping[str, KeyValidation]) -> dict[str, list[str]]:
    """Return the names of the instances that were not tested, by the reason."""
    names_by_reason: dict[str, list[str]] = {}
    for instance, validation in sorted(validations.items()):
        if validation.why_untested:
            name = instance.rpartition("/")[2]
            names_by_reason.setdefault(validation.why_untested, []).append(name)
    return names_by_reason
