"""Point a runbook's `sd_file` at one security domain, if it names a file of Terraform."""

from __future__ import annotations

from collections.abc import Mapping

from drengine.ceremony.domain_file import domain_reference
from drengine.model.canonical import Json
from drengine.model.runbook import Runbook


def with_domain_reference(runbook: Runbook, inputs: Mapping[str, Json]) -> Mapping[str, Json]:
    """Return the inputs with `sd_file` as `FILE#NAME` if it is a Terraform state or output.

    Only that security domain is then stored with the run, not the whole file.

    Raises:
        DomainError: the file has no domain, or several and none of the source HSM.
    """

    def value_of(standard_name: str) -> Json:
        name = runbook.name_of(standard_name)
        if not name:
            return None
        return inputs.get(name) or runbook.inputs[name].default

    path = value_of("sd_file")
    hsm = str(value_of("source_hsm") or "")
    if not isinstance(path, str):
        return inputs
    reference = domain_reference(path, hsm)
    if reference == path:
        return inputs
    return {**inputs, runbook.name_of("sd_file"): reference}
