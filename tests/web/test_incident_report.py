"""A manager opens the report of a rebuild that lost something, on a laptop and on a phone."""

import json
import os
import re
import subprocess
from pathlib import Path
from urllib.parse import urlsplit
from urllib.request import url2pathname

import pytest
from support import launcher
from web.conftest import faults_of

from drengine.runbook.rebuild_steps import RebuildStep

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]

ANSWERS = {
    "result": r"Recovered, .*; protected.*6 of 6 managed .* missed\.\sLost: restore history .*",
    "story": r"The Managed HSM contoso--hsm was deleted .* rebuilt as contoso--hsm-new .*",
}
EDGES = "const box = arguments[0].getBoundingClientRect(); return [box.right, box.bottom]"


def test_the_first_screen_answers_a_manager_and_the_folder_verifies(browser, tmp_path):
    def drengine(*words):
        environment = {"PATH": os.environ["PATH"], "HOME": str(tmp_path), "TMPDIR": str(tmp_path)}
        line = launcher.command(*words, "-o", "json")
        done = subprocess.run(line, env=environment, capture_output=True, check=False)
        assert done.returncode == 0, done
        return json.loads(done.stdout)

    page = Path(drengine("drill", "--set", "create_hsm=900", "--out", tmp_path / "out")["report"])
    folder = page.parent.rename(tmp_path / "for-the-auditor")
    browser.get((folder / page.name).as_uri())
    for width, height in ((1280, 800), (390, 844)):
        size = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 400}
        browser.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", size)
        for name, answer in ANSWERS.items():
            element = browser.find_element("id", name)
            right, bottom = browser.execute_script(EDGES, element)
            assert re.fullmatch(answer, element.text, re.DOTALL)
            assert (right <= width, bottom <= height) == (True, True), (name, width)
        if width > 400:
            steps = browser.find_elements("css selector", "#steps .stage")
            uri = browser.find_elements("css selector", ".uris code")[1]
            assert [step.text for step in steps] == [*RebuildStep]
            assert uri.text.startswith("https://contoso--hsm-new.")
            assert browser.execute_script(EDGES, uri)[1] <= height
    text = browser.find_element("tag name", "body").text
    for_managers = text.partition("What is open")[0]
    assert re.findall(r"[0-9a-f]{8}-[0-9a-f]{4}-", for_managers) == []
    assert faults_of(browser, "incident") == []

    closed = browser.find_elements("css selector", "details:not([open])")
    browser.execute_cdp_cmd("Emulation.setEmulatedMedia", {"media": "print"})
    printed = [details.is_displayed() for details in closed]
    browser.execute_cdp_cmd("Emulation.setEmulatedMedia", {"media": ""})
    assert set(printed) == {False}, "a closed section would be a heading without content"

    links = [link.get_attribute("href") for link in browser.find_elements("tag name", "a")]
    files = {Path(url2pathname(urlsplit(link).path)) for link in links}
    assert len(files) == 7  # both pages, the instructions, and each run's report and README
    assert all(file.is_file() and file.is_relative_to(folder) for file in files)
    (follow_up,) = folder.glob("protect-again/*/reports/report.html")
    manual_tasks = follow_up.read_text().partition('id="work-left"')[2].partition("</div>")[0]
    assert next(folder.glob("instructions-*")).name in manual_tasks
    assert "drengine-drill-" not in text + manual_tasks

    result = drengine("verify", folder, "--trust", folder / "trust")
    assert [run["verdict"] for run in result["runs"]] == ["recovered", "finished"]
    assert result["losses"][0].startswith("the point-in-time restore history of sqlmi-")
