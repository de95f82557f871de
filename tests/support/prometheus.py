"""Run Debian's Prometheus, Alertmanager and node exporter on loopback, with a receiver."""

import json
import socket
import subprocess
import time
from contextlib import ExitStack, closing, contextmanager

from support.webhook import Hook


class Pager:
    """What Alertmanager has sent."""

    def __init__(self, hook):
        self._hook = hook

    @property
    def pages(self):
        """The name and the status of each notification's alerts."""
        return [(row["groupLabels"]["alertname"], row["status"]) for row in self._hook.events]

    def wait_for(self, statuses, seconds=90):
        """Wait until exactly these alerts have been sent, and were last sent with these statuses."""
        ends_at = time.monotonic() + seconds
        while dict(self.pages) != statuses:
            assert time.monotonic() < ends_at, self.pages
            time.sleep(0.2)


def _find_address():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return f"127.0.0.1:{listener.getsockname()[1]}"


@contextmanager
def run_prometheus(folder, rules, text_files):
    """Yield a `Pager`. The servers scrape, evaluate and notify every second."""
    exporter, manager, server = _find_address(), _find_address(), _find_address()
    with ExitStack() as stack:
        hook = stack.enter_context(closing(Hook()))
        route = {"receiver": "hook", "group_by": ["alertname"]}
        receiver = {"name": "hook", "webhook_configs": [{"url": f"http://{hook.address}/"}]}
        settings = {
            "alertmanager": {
                "route": {**route, "group_wait": "1s", "group_interval": "1s"},
                "receivers": [receiver],
            },
            "prometheus": {
                "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
                "rule_files": [str(rules)],
                "alerting": {"alertmanagers": [{"static_configs": [{"targets": [manager]}]}]},
                "scrape_configs": [
                    {"job_name": "node", "static_configs": [{"targets": [exporter]}]}
                ],
            },
        }
        for name, document in settings.items():
            (folder / f"{name}.json").write_text(json.dumps(document))
        programs = {
            exporter: [
                *("prometheus-node-exporter", "--collector.disable-defaults"),
                *("--collector.textfile", f"--collector.textfile.directory={text_files}"),
            ],
            manager: [
                *("prometheus-alertmanager", "--config.file=alertmanager.json"),
                *("--storage.path=alerts", "--cluster.listen-address="),
            ],
            server: ["prometheus", "--config.file=prometheus.json", "--storage.tsdb.path=series"],
        }
        for address, words in programs.items():
            log = stack.enter_context((folder / f"{words[0]}.log").open("w"))
            line = [*words, f"--web.listen-address={address}"]
            process = stack.enter_context(
                subprocess.Popen(line, cwd=folder, stdout=log, stderr=log)
            )
            stack.callback(process.kill)
        yield Pager(hook)
