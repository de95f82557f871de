"""`make fleet`: 3 workers recover 30 HSMs in one lab, while workers, queue and broker are lost.

Every run must end, and by the lab's log of calls nothing that cannot be repeated is done twice.
"""

import argparse
import signal
import sys
import time
from dataclasses import replace

from campaigns.faults.stage import QUICK, SMALL
from campaigns.fleet.estate import BROKERS, Lost, lost

RESUMES = 20
FROZEN_SECONDS = 45  # longer than a session in the database


class Trial:
    """One lab with its recoveries, and what happens to their workers."""

    def __init__(self, estate: Lost) -> None:
        self._fleet = estate.fleet
        self._began = time.monotonic()
        self._plans = estate.plans.values()

    def say(self, text: str) -> None:
        ended = len(self._plans) - sum("/" not in run for run in self._fleet.open_runs())
        print(f"{time.monotonic() - self._began:5.0f} s  {ended:2} ended  {text}", flush=True)

    def play(self) -> None:
        """Submit all, and let one thing after the other happen."""
        fleet = self._fleet
        fleet.do("fleet", "submit", *self._plans)
        self.say("submitted")
        workers = [fleet.start(f"worker-{number}") for number in range(3)]
        self._go_on(25)
        self.say("kill -9 of one worker")
        workers[0].kill()
        self._go_on(15)
        self.say("kill -9 of two workers; the queue is purged")
        workers[1].kill()
        workers[2].kill()
        fleet.broker.purge()
        workers = [fleet.start(f"worker-{number}") for number in range(3, 6)]
        self._go_on(35)
        self.say("the broker is killed")
        fleet.broker.kill()
        self._go_on(10)
        fleet.broker.start()
        self.say(f"the broker is back; a worker is frozen for {FROZEN_SECONDS} s")
        workers[0].send(signal.SIGSTOP)
        self._go_on(FROZEN_SECONDS)
        workers[0].send(signal.SIGCONT)
        self.say("it is thawed; kill -9 of all workers")
        self._go_on(5)
        for worker in workers:
            worker.kill()
        self._resume_at_once()
        for number in range(6, 9):
            fleet.start(f"worker-{number}")
        fleet.until_over(1500)
        self.say("all have ended")

    def _go_on(self, seconds: float) -> None:
        ends = time.monotonic() + seconds
        while time.monotonic() < ends:
            self._fleet.answer_all()
            time.sleep(0.3)

    def _resume_at_once(self) -> None:
        if not (left := [run for run in self._fleet.open_runs() if "/" not in run]):
            return
        self.say(f"{RESUMES} processes resume one run at once")
        begun = [self._fleet.begin("resume", left[0], "-o", "json") for _ in range(RESUMES)]
        codes = [process.wait(300) for process in begun]
        self.say(f"they ended with {sorted(codes)}")


def main() -> int:
    """Play one trial; return 0 where nothing is wrong."""
    parser = argparse.ArgumentParser(prog="python -m campaigns.fleet", description=__doc__)
    parser.add_argument("--runs", type=int, default=30)
    parser.add_argument("--broker", choices=BROKERS, default="rabbitmq")
    options = parser.parse_args()
    with lost(replace(SMALL, hsms=options.runs), options.broker, QUICK) as estate:
        Trial(estate).play()
        wrong = estate.wrong()
    print("\n".join(wrong) or "nothing doubled, nothing lost")
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main())
