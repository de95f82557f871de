"""Write the list and the samples of a release: `python -m replay.promised COMMIT`, in `tests/`.

Samples name the machine that they come from, so give it a name that says nothing:

    unshare --uts sh -c 'hostname recovery-host; ${PWD%/*}/.venv/bin/python -m replay.promised COMMIT'
"""

import socket
import sys
import tempfile
from pathlib import Path

from replay.promised import incident_samples, kit_samples, release, samples
from replay.promised.aside import tell_everything
from replay.promised.kit_story import tell_with_a_kit, told_with_a_kit
from replay.promised.listing import offered_by_a_run, offered_without_a_run, write_list
from replay.promised.story import open_story

HOST = "recovery-host"


def main(commit: str) -> None:
    """Run the code of `commit` through the whole story and keep what it offered."""
    if socket.gethostname() != HOST:
        sys.exit(f"This machine must be called {HOST}. {__doc__}")
    place = release.PLACE / commit
    place.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="release-") as made:
        root, folder = Path(made) / "code", Path(made) / "recovery"
        folder.mkdir()
        release.extract(commit, root)
        with told_with_a_kit(root, Path(made) / "estate") as estate:
            tell_with_a_kit(estate, at_the_gates=lambda: kit_samples.write(estate, place))
            incident_samples.write(estate, place)
        with open_story(root, folder, beside=estate.program) as story:
            kept = folder / "waiting"
            tell_everything(
                story, root / "runbooks", at_the_gate=lambda: samples.keep_home(story, kept)
            )
            listed = offered_without_a_run(story.operator, root) | offered_by_a_run(story)
            samples.write(story, place)
        write_list(listed, release.OFFERS)
    print(f"{place}: {sum(f.stat().st_size for f in place.rglob('*') if f.is_file())} bytes")


if __name__ == "__main__":
    main(*sys.argv[1:])
