"""Put the steps that a file lists apart, at its end, where they run.

So a file can begin with the ordinary case, while plans, screens and extensions see each step of a
rare case right above the first step that needs it.
"""

from dataclasses import replace
from itertools import accumulate
from typing import Any

from drengine.runbook.yaml import Path, YamlTree


def place_side_steps(tree: YamlTree) -> YamlTree:
    """Return a document with its side steps in their places; lines and columns stay the file's.

    Side steps are the last steps of a file that have `phase` and `needs`, and that a step above
    them waits for. The document isn't validated yet, so anything malformed stays where it is.
    """
    document: Any = tree.value
    steps = document.get("steps") if isinstance(document, dict) else None
    if not isinstance(steps, list) or not all(isinstance(step, dict) for step in steps):
        return tree
    first_side = len(steps)
    while first_side and steps[first_side - 1].get("phase") and "needs" in steps[first_side - 1]:
        first_side -= 1
    unplaced = list(range(first_side, len(steps)))
    order: list[int] = []
    for index in range(first_side):
        awaited = _find_awaited(steps, index, unplaced)
        unplaced = [side for side in unplaced if side not in awaited]
        order += [*awaited, index]
    order += unplaced
    if order == sorted(order):
        return tree
    steps = _keep_phases(steps, order, document.get("phases"))
    new_index = {old: new for new, old in enumerate(order)}
    return replace(
        tree,
        value={**document, "steps": [steps[index] for index in order]},
        places={_renumber(path, new_index): place for path, place in tree.places.items()},
    )


def _find_awaited(steps: list[Any], index: int, candidates: list[int]) -> list[int]:
    """Return the candidates that a step needs, directly or through each other, in file order."""
    reached = [index]
    for waiting in reached:  # the list grows during the loop
        needs = steps[waiting].get("needs")
        if isinstance(needs, list):
            needed = [other for other in candidates if steps[other].get("id") in needs]
            reached += [other for other in needed if other not in reached]
    return sorted(reached[1:])


def _keep_phases(steps: list[Any], order: list[int], phases: Any) -> list[Any]:
    """Return the steps, with a `phase` for each that would inherit another one from a side step."""
    if not isinstance(phases, dict) or not phases:
        return steps
    inherited = next(iter(phases))
    named = (step.get("phase") for step in steps)
    in_file = [*accumulate(named, lambda above, own: own or above, initial=inherited)][1:]
    kept = [*steps]
    for index in order:
        if not steps[index].get("phase") and in_file[index] != inherited:
            kept[index] = {**steps[index], "phase": in_file[index]}
        inherited = in_file[index]
    return kept


def _renumber(path: Path, new_index: dict[int, int]) -> Path:
    match path:
        case ("steps", int(index), *rest):
            return ("steps", new_index[index], *rest)
        case _:
            return path
