"""Write the journals of a recovery and its follow-ups, without running them."""

from drengine.engine.state.records import RecordType as R
from drengine.engine.state.tasks import TASK_KINDS, task_key
from drengine.evidence.facts.collect import collect
from drengine.runbook.types.runbook import RunClass
from support import recovery_stories
from support.journal_story import MINUTE, START_MS, Story, make_plan

INCIDENT = "2026-11-22T09:30:00.000Z"
RECOVERY = {"keys": "proof.keys", "work": "people.work"}
FOLLOW_UP = {"prove": "proof.protection", "work": "people.work"}
ELSEWHERE = {"incident_at": INCIDENT, "source_hsm": "other", "target_hsm": "another"}
LOCK = {"kind": "locks", "what": "the lock keep", "command": "az lock create -n keep"}


def mark_tasks(kinds, sentences, marked=None):
    """Return the output in which a release without task records noted the kinds of tasks."""
    earlier = marked[TASK_KINDS] if marked else {}
    return {TASK_KINDS: earlier | {task_key(sentence): kinds for sentence in sentences}}


class RecoveryJournals:
    """Tells a recovery and its follow-ups into one home."""

    def __init__(self, store, run_class="drill", start_ms=START_MS):
        self.run_class, self.start_ms = run_class, start_ms
        self.store, self.count = store, 0

    def begin(self, actions, *, run_class="", runbook="", item=None, **inputs):
        self.count += 1
        name = runbook or f"way{self.count}"
        text = f"apiVersion: drengine/v1\nkind: Runbook\nname: {name}\ntitle: A way\nsteps:\n"
        text += "".join(f"  - {{id: {name}, action: {it}}}\n" for name, it in actions.items())
        plan = make_plan(RunClass(run_class or self.run_class), root=text, **inputs)
        start = self.start_ms + (self.count - 1) * 60 * MINUTE
        return Story(self.store, plan, start=start).create(text=text, actions=actions, item=item)

    def recover(self, *tasks, marks=None, of_action=(), **inputs):
        """Tell a recovery whose runbook lists `tasks`, and whose own action lists `of_action`."""
        story = self.begin(RECOVERY, **(inputs or {"incident_at": INCIDENT}))
        outputs = {"work_left": tasks, **(marks or {})}
        own = {"outputs": {"work_left": of_action}} if of_action else {}
        story.reads("keys", evidence=recovery_stories.KEYS, **own).reads("work", outputs=outputs)
        return self.finish(story)

    def follow_up(
        self, recovery, *missing, tasks=(), inventory="one", hsm=None, marks=None, **more
    ):
        named = {"target_hsm": hsm} if hsm else {}
        named |= more.pop("inputs", {})
        story = self.begin(FOLLOW_UP, recovery=recovery.run, inventory=inventory, **named)
        outputs = {"protected": not missing, "missing": missing, "incident_at": INCIDENT}
        outputs["work_left"] = [f"operator: add {it['what']}: {it['command']}" for it in missing]
        outputs["databases"] = {"online": 4 if missing else 6, "total": 6}
        story.wait(0.4)
        story.reads("prove", outputs=outputs | more)
        story.reads("work", outputs={"work_left": tasks, **(marks or {})})
        return self.finish(story)

    def finish(self, story):
        story.say(R.RUN_FINISHED, why="done")
        return self._end(story, "finished")

    def cancel(self, story):
        story.say(R.RUN_CANCELLED, reason="another plan")
        return self._end(story, "cancelled")

    def _end(self, story, status):
        self.store.set_status(story.leases[story.run], status, None)
        self.store.release(story.leases[story.run])
        return story

    def facts(self, story):
        return collect(story.plan, {story.run: self.store.read(story.run)})
