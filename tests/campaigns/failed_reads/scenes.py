"""Take an estate from `init` to the loss of its HSM, and record what each command reads."""

import json
from dataclasses import dataclass, replace

from campaigns.failed_reads.judge import Play, Scene
from campaigns.failed_reads.stage import NEIGHBOURS, Outcome, Snapshot, Stage
from campaigns.failed_reads.wire import Failure, Recording, Side, Wire
from drengine.lab import commands

KIT = "https://contoso-restore-points.blob.core.windows.net/drengine-kit"


@dataclass(frozen=True)
class Baseline:
    """A command, the state from which it starts, and how it ends while nothing fails."""

    words: tuple[str, ...]
    start: Snapshot
    recording: Recording
    outcome: Outcome


class Campaign:
    """Plays each scene once without a fault, and then with the failures that it is given."""

    def __init__(self, stage: Stage) -> None:
        self._stage = stage
        self.baselines: dict[Scene, Baseline] = {}
        domain = stage.status["security_domain"]["file"]
        person = ("--name", "olga", "--passphrase", "env:PASSPHRASE")
        estate = ("--hsm", stage.status["source_hsm"]["name"], "--sd-file", domain)
        self._record(Scene.INIT, "init", "--kit", KIT, *estate, *person)
        stage.wait(minutes=60)
        stage.run(["check"])  # so that the next one has a result and an inventory to compare with
        stage.wait(minutes=24 * 60)
        self._record(Scene.CHECK, "check")
        stage.wait(minutes=60)
        healthy = self._record(Scene.WHAT_IF, "recover", "--what-if").start
        # So soon after the deletion, the activity log doesn't show it yet.
        commands.disaster(stage.lab, "hsm-deleted")
        stage.wait(minutes=2)
        self._record(Scene.DELETED, "recover")
        stage.restore(healthy)
        commands.disaster(stage.lab, "hsm-purged")
        stage.wait(minutes=25)
        self._record(Scene.PURGED, "recover", "--input", f"sd_file={domain}")
        self._tell_sides_apart()

    def list_plays(self) -> list[tuple[Scene, Failure]]:
        """Return every failure of every scene, in the same order in each lab."""
        return [
            (scene, failure)
            for scene, baseline in self.baselines.items()
            for failure in baseline.recording.list_failures()
        ]

    def play(self, scene: Scene, failure: Failure) -> Play:
        """Run the command of a scene while one kind of read fails."""
        baseline = self.baselines[scene]
        self._stage.restore(baseline.start)
        wire = Wire(baseline.recording, failure)
        outcome = self._stage.run(baseline.words, wire)
        return Play(scene, failure, baseline.outcome, outcome, wire.exchanges, wire.failed)

    def _record(self, scene: Scene, *words: str) -> Baseline:
        start, recording = self._stage.save(scene), Recording()
        outcome = self._stage.run(words, Wire(recording))
        assert not outcome.has_stopped, f"{scene} fails without a fault: {outcome.document}"
        self.baselines[scene] = Baseline(words, start, recording, outcome)
        return self.baselines[scene]

    def _tell_sides_apart(self) -> None:
        """A subscription is the estate's own if the inventory has a resource in it."""
        inventory = self.baselines[Scene.CHECK].outcome.inventory
        recorded = json.dumps({**inventory, "gaps": (), "subscriptions": ()}).lower()
        ids = {place["name"]: place["id"] for place in self._stage.status["subscriptions"]}
        own = frozenset(guid for guid in ids.values() if f"/subscriptions/{guid}/" in recorded)
        for scene, baseline in self.baselines.items():
            recording = replace(
                baseline.recording,
                own_subscriptions=own,
                odd_entries_in={Side.OWN: ids["workloads"], Side.BYSTANDER: ids[NEIGHBOURS]},
            )
            self.baselines[scene] = replace(baseline, recording=recording)


def name_play(scene: str, failure: Failure) -> str:
    """Return a name such as `check bystander 403 Microsoft.Sql/managedInstances`."""
    return f"{scene} {failure.side} {failure.fault} {failure.kind}"
