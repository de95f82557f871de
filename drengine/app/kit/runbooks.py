"""Find the runbook that is used in place of a shipped one, together with its child runbooks."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path
from typing import Final

from drengine.app.ambiguous_yaml import warn_of_ambiguities
from drengine.app.kit.kit import Kit
from drengine.app.kit.unpack import runbook_for, signed_runbooks
from drengine.app.library import Document, Library, catalogue, find_document, find_shipped, shipped
from drengine.app.reporter import Reporter
from drengine.errors import DrError
from drengine.model.canonical import Json
from drengine.model.runbook import InputSpec, Runbook, Step
from drengine.runbook.check_whole import unfit_inputs
from drengine.runbook.extension_gates import with_children
from drengine.runbook.yaml import parse_yaml

USE_SHIPPED: Final = "To use the runbook that comes with drengine, add --shipped-runbook."


@dataclass(frozen=True, slots=True)
class InUse:
    """The runbook that is used for the shipped runbook `name`.

    Attributes:
        children: at every depth, by the names that steps use.
        left_out: a warning for each signed runbook that can't run as a child here.
    """

    name: str
    document: Document
    runbook: Runbook
    original: Runbook
    children: Mapping[str, Runbook]
    left_out: tuple[str, ...]

    @property
    def own(self) -> dict[str, Document]:
        """The company's files among the runbook and its children."""
        every = (*self.document.children.items(), (self.name, self.document))
        return {name: one for name, one in every if not one.is_shipped}

    @property
    def source(self) -> str | Document:
        """What a `PlanRequest` takes."""
        return self.document if self.own else self.name

    @property
    def own_inputs(self) -> list[InputSpec]:
        """The inputs that the company has added."""
        specs = self.runbook.inputs.values()
        return [one for one in specs if not self.original.name_of(one.means or one.name)]

    @property
    def defaults(self) -> dict[str, Json]:
        """The extension's defaults, and those of children to which the runbook passes an input."""
        passed = {
            name: value
            for step in self.runbook.steps
            if step.runbook
            for name, value in self.children[step.runbook].defaults.items()
            if step.with_.get(name) == f"${{inputs.{name}}}"
        }
        return {**passed, **self.runbook.defaults}

    def steps(self) -> Iterator[Step]:
        """Yield the steps of the runbook and its children, with the company's roles."""
        for runbook in with_children(self.runbook, self.children.__getitem__):
            yield from runbook.steps


@dataclass(frozen=True)
class Runbooks:
    """Prefers a file that the user gave, then the owners' signed runbook, then the shipped one."""

    kit: Kit | None = None
    given: Mapping[str, Document] = field(default_factory=dict)
    library: Library = field(default_factory=lambda: Library(catalogue()))

    @cached_property
    def signed(self) -> Mapping[str, str]:
        """Shipped name -> the file that the signed `drengine.yaml` names for it."""
        named = self.kit.config.runbooks if self.kit else {}
        # A newer release may have signed a name that this one doesn't know.
        return {name: file for name, file in named.items() if name in shipped()}

    def find(self, name: str) -> InUse:
        """Return what is used for a shipped runbook.

        Raises:
            DrError: it or a child doesn't load, for example because a plugin isn't installed.
        """
        root, load = self.given.get(name) or self._signed(name), self.library.load
        parents, children, left_out = [root], dict[str, Document](), []
        for parent in parents:
            for step in load(parent).steps:
                if not (child := step.runbook) or child in children:
                    continue
                beside = Path((root if parent.is_shipped else parent).file).parent
                found = find_document(child, beside)
                found = self._signed(child) if found.is_shipped else found
                if child == name:
                    found = find_shipped(name)
                elif child in self.signed and (why := _why_unfit(load(parent), step, load(found))):
                    found = find_shipped(child)
                    left_out.append(
                        f"{name} runs the shipped {child}, not {self.signed[child]}: {why}"
                    )
                children[child] = found
                parents.append(found)
        loaded = {child: load(one) for child, one in children.items()}
        with_children(load(root), loaded.__getitem__)  # refuses merged roles
        root, original = replace(root, children=children), self.library.shipped(name)
        return InUse(name, root, load(root), original, loaded, tuple(left_out))

    def errors(self) -> dict[str, DrError]:
        """Return why each of the company's runbooks that doesn't load fails, by shipped name."""
        found = {}
        for name in (*self.signed, *self.given):
            try:
                self.find(name)
            except DrError as error:
                found[name] = error
        return found

    def usable(self, name: str) -> InUse:
        """Return what `find` does, or else the shipped runbook. Never use this to plan a run."""
        try:
            return self.find(name)
        except DrError:
            return Runbooks(library=self.library).find(name)

    def choose(self, name: str, reporter: Reporter) -> InUse:
        """Return what `find` does, and say which of the company's files that includes."""
        try:
            found = self.find(name)
        except DrError as error:
            error.message = f"your own runbook for {name} doesn't load: {error.message}"
            if name not in self.given:
                error.hint = f"{error.hint}\n{USE_SHIPPED}".strip()
            raise
        for each, document in found.own.items():
            tree = parse_yaml(document.text, document.file)
            warn_of_ambiguities(tree.ambiguous.values(), reporter)
            if self.kit and each in self.signed and document.file == self._signed(each).file:
                runbook_for(self.kit, each)  # warns if the local file differs
                reporter.notice(f"Using the signed copy of {self.signed[each]} in place of {each}")
            elif each in shipped():
                reporter.notice(f"Using {document.file} in place of {self.signed.get(each, each)}")
        for warning in found.left_out:
            reporter.warning(f"⚠ {warning}")
        return found

    def _signed(self, name: str) -> Document:
        if self.kit and name in self.signed:
            return find_document(str(signed_runbooks(self.kit) / f"{name}.yaml"))
        return find_shipped(name)


def _why_unfit(parent: Runbook, step: Step, child: Runbook) -> str:
    runs_original = any(one.runbook == step.runbook for one in child.steps)
    if runs_original or step.runbook not in (child.name, child.origin):
        return f"it lacks 'extends: {step.runbook}'"
    return next(unfit_inputs(parent, step, child), "")


def stands_for(runbook: Runbook, names: Collection[str]) -> str:
    """Return which of these shipped runbooks a runbook extends, copies or runs; empty if none."""
    related = (runbook.origin, *(step.runbook for step in runbook.steps))
    return next((name for name in related if name in names), "")
