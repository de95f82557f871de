"""Play the runs of the scan's alarm on readings of a vault, without Azure or a state file."""

from dataclasses import replace

from drengine.common.times import MINUTE_MS
from drengine.estate.access.reading import Barrier, KeyRead, Unread
from drengine.estate.azure_resources import Database
from drengine.estate.silence import Responsiveness
from drengine.protect.alarm.judge import AlarmUpdate
from drengine.protect.alarm.state import AlarmState
from drengine.protect.scan.result import judge_tenant
from support.access_readings import NOW, with_access
from support.tenant_readings import tenant_of, with_version
from support.vault_readings import VAULT_KID, healthy_vault, with_settings

START_MS = 1000 * NOW
VAULT = healthy_vault()
SHOP = VAULT.consumers[0].resource.id.lower()


def tenant_with(*facts, reading=VAULT):
    """Return a tenant whose one instance has the databases orders and stock.

    The facts are `disabled`, `revoked`, `silent`, and the names of inaccessible databases.
    """
    databases = [
        Database(name, "Inaccessible" if name in facts else "Online")
        for name in ("orders", "stock")
    ]
    if "disabled" in facts:
        reading = with_version(reading, enabled=False)
    if "revoked" in facts:
        reading = with_settings(reading, policies={})
    if "silent" in facts:
        unread = Unread(Barrier.OTHER, "503", True, responsiveness=Responsiveness.SILENT)
        reading = replace(reading, keys=(KeyRead(VAULT_KID, unread),))
    down = tuple(database for database in databases if database.name in facts)
    return tenant_of(with_access(reading, inaccessible=down), databases=databases)


def scan(state, tenant, ignored=(), confirmed=(), now_ms=START_MS):
    """Apply one scan; a tenant of None stands for a scan that fails."""
    update = AlarmUpdate(state, "key", confirmed)
    if tenant is None:
        update.apply_failure("no token", now_ms)
        return update, None
    result = judge_tenant(replace(tenant, read_ms=now_ms), (), ignored, spent=state.spent)
    update.apply_result(result, ignored)
    return update, result


class Job:
    """Runs as `run_alarm` does, every two minutes."""

    def __init__(self, *ignored, state=None):
        self.state, self.ignored, self.now_ms = state or AlarmState(), ignored, START_MS

    def run(self, tenant, second=None, *, is_delivered=True, minutes=2):
        """Return each message's incident and type. `second` is what a confirming scan finds."""
        self.now_ms += minutes * MINUTE_MS
        self.update, self.result = scan(self.state, tenant, self.ignored, now_ms=self.now_ms)
        if doubts := self.update.unconfirmed:
            self.update, self.result = scan(
                self.update.state, second or tenant, self.ignored, doubts, self.now_ms
            )
        self.messages = self.update.state.unsent
        self.state = replace(self.update.state, unsent=() if is_delivered else self.messages)
        return [(message.subject, message.status) for message in self.messages]

    @property
    def text(self):
        """The headline and the lines of the last run's only message."""
        (message,) = self.messages
        return "\n".join([message.headline, *message.lines])
