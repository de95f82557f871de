"""List the fields of the auditor's record that people fill in with a line of text.

The options, the questions of `report --package` and the commands on the record come from this list.

To add a field:

1. Add its row here, and its name to `runbook/types/plan_summary`.
2. Add the name to `EvidenceFacts`, with an empty default, and read it in `facts/collect`. Bundles
   that were sealed earlier must still verify: run tests/replay.
3. Show it with `given('NAME')` in templates/report/record.html.j2, and run `make share pages`.
4. Name its option in the help of `report`, in docs/audit.md and in docs/reference/reports.md.

What is computed from the journals needs no row: add a property to `AuditRecord` in
`recover/incident/record`, and show it in the template.
"""

from typing import Final, NamedTuple


class RecordField(NamedTuple):
    """A text that is given with the plan, or added to the record later.

    Attributes:
        name: its key in a plan's summary, in `EvidenceFacts`, and in the details added later.
        help: that of its option.
        question: what `report --package` asks if the record lacks it.
        placeholder: stands for its value in a command that the record suggests.
    """

    name: str
    help: str
    question: str
    placeholder: str

    @property
    def option(self) -> str:
        """Its option on the command line."""
        return f"--{self.name.replace('_', '-')}"


RECORD_FIELDS: Final = (
    RecordField(
        name="purpose",
        help="The purpose in your own words, for the record.",
        question="Purpose",
        placeholder="TEXT",
    ),
    RecordField(
        name="reference",
        help="The number of a ticket or incident, for the record.",
        question="Ticket or incident number",
        placeholder="TICKET",
    ),
    RecordField(
        name="objectives_by",
        help="Who set the objectives (RTO and RPO), for the record.",
        question="Who set the objectives (RTO and RPO)",
        placeholder="NAME",
    ),
)
