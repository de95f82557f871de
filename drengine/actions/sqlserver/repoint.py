"""Have people point SQL Server instances at another HSM, or give them a renewed client secret.

It connects to no SQL Server: it writes scripts, and reads the output that people submit.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from drengine.actions.action import Action, FactSpec, StepContext, Verified
from drengine.actions.sqlserver.output import check_output
from drengine.actions.sqlserver.scripts import scripts_of
from drengine.errors import AzureError, Waiting
from drengine.model.canonical import JsonObject
from drengine.model.catalogue import ActionSpec, Needs, Parameter, Repeat
from drengine.model.cloud import find_named
from drengine.model.times import instant_ms, utc_seconds
from drengine.shell import command

_CLOCK_SKEW_MS: Final = 300_000
"""How much a server's clock may differ from this machine's."""


class Repoint(Action):
    """Hand out an instance's scripts, and wait for the output that shows that they were run."""

    async def start(self, ctx: StepContext) -> JsonObject:
        """Store the scripts with the journal, so that the evidence has the exact text."""
        instance: Mapping[str, Any] = ctx.values["instance"]
        since_ms = instant_ms(ctx.values["changed_since"]) or 0
        parameters = {
            "run": str(ctx.run),
            "identity": ctx.source.host,
            "client_id": str(ctx.values["client_id"]),
            "since": utc_seconds(max(since_ms - _CLOCK_SKEW_MS, 0)).removesuffix("Z"),
        }
        scripts = scripts_of(instance, step=ctx.step, **parameters)
        names = {"instance": instance["instance"], "credentials": instance["credentials"]}
        return {
            "scripts": {
                name: ctx.objects.put_object(text.encode()) for name, text in scripts.items()
            },
            "expects": {**parameters, **names},
        }

    async def verify(self, ctx: StepContext) -> Verified:
        """Check the output that a person submitted.

        Raises:
            Waiting: no output has been submitted yet.
        """
        if not ctx.marked_evidence:
            server = ctx.values["instance"]["instance"]
            why = f"the run waits for people: run the scripts on {server}"
            raise Waiting(why, hint=self.manual(ctx))
        outputs = ctx.outputs[ctx.step]
        findings = check_output(ctx.objects.get_object(ctx.marked_evidence), outputs["expects"])
        scripts = {
            name: ctx.objects.get_object(sha256).decode()
            for name, sha256 in outputs["scripts"].items()
        }
        return Verified(findings, evidence={"scripts": scripts})  # a sealed bundle has them whole

    def manual(self, ctx: StepContext) -> str:
        """Return the commands that write the scripts and submit their output."""
        return command(
            "drengine request {} {} --out FOLDER   # writes the scripts; then: drengine mark-done"
            " {} {} --evidence OUTPUT",
            *(ctx.run, ctx.step, ctx.run, ctx.step),
        )


async def observe_sqlservers(ctx: StepContext) -> dict[str, Any]:
    """Return the instances that are to use the HSM, and which of their keys the HSM lacks."""
    planned = ctx.plan["sqlservers"]
    instances = [*planned["first"], *planned["then"]]
    hsm = find_named(await ctx.cloud.hsms.all(), ctx.source.name)
    facts: dict[str, Any] = {
        "hsm": ctx.source.name,
        "activation": hsm.activation_status if hsm else "",
        "instances": [
            f"{instance['instance']} ({instance['kind']}): {', '.join(instance['credentials'])}"
            for instance in instances
        ],
        "missing_keys": [],
        "unread": "",
    }
    if hsm is None or hsm.activation_status != "Active":
        return facts
    wanted = {key.partition("/")[0] for instance in instances for key in instance["keys"]}
    try:
        names = set(await ctx.cloud.hsm(hsm.uri).key_names())
    except AzureError as error:
        if error.transient:
            raise
        return {**facts, "unread": error.message}
    return {**facts, "missing_keys": sorted(wanted - names)}


REPOINT: Final = Repoint(
    ActionSpec(
        name="sqlserver.repoint",
        title="Have people run the scripts on a SQL Server",
        restores_access=True,
        in_production="has SQL Server credentials changed",
        parameters=(
            Parameter("instance", "the instance, as `sqlserver.instances` found it", type="object"),
            Parameter("client_id", "the provider's application in Microsoft Entra", type="string"),
            Parameter(
                "changed_since", "credentials that were changed before do not count", type="string"
            ),
        ),
        outputs=("scripts", "expects"),
        repeat=Repeat.READ,
        expected_ms=900_000,
        expected_source="planning value: people, and a restart",
        needs=Needs(("source_hsm",)),
    )
)

ACTIONS: Final = (REPOINT,)

FACTS: Final = (
    FactSpec("sqlservers", observe_sqlservers, needs=Needs(("source_hsm", "sqlserver.instances"))),
)
