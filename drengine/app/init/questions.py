"""Find what a first `init` needs, and ask for the rest."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from drengine.app.init import find, given, place
from drengine.app.init.request import Question, Setup
from drengine.app.kit.identity import read_identity, valid_name
from drengine.app.kit.storage import kit_address
from drengine.ceremony.documents.domain import describe_domain
from drengine.ceremony.domain_file import read_domain_file
from drengine.kit.config import Config
from drengine.model.cloud import HsmResource
from drengine.model.findings import named
from drengine.model.hsm_presence import HsmSurvey
from drengine.model.runbook import InputType


def name_question(setup: Setup) -> Iterator[Question]:
    """Yield the question for the person's name, unless that is known."""

    def accept(text: str) -> None:
        setup.request.name = valid_name(text)

    if not (setup.request.name or read_identity(setup.home)):
        yield Question("--name NAME", "Your name", accept, setup.home.user)


@dataclass(slots=True)
class Interview:
    """Completes the request. Each answer is checked at once, so a typo loses no other answer."""

    setup: Setup
    survey: HsmSurvey
    hsm: HsmResource | None = None
    identity: str = ""
    unread_for_backups: Sequence[str] = ()

    def config(self) -> Config:
        """Ask the questions, and return the configuration."""
        request, user = self.setup.request, self.setup.user
        names = [one.name for one in self.survey.live if not find.is_standby(one)]
        if request.hsm or len(names) <= 1:
            self._hsm(request.hsm or "".join(names))
        else:
            which = Question("--hsm NAME", f"The HSM to protect ({named(names)})", self._hsm)
            user.answer([which, *(() if user.can_answer else self._questions())])
        if request.kit.address:
            self._kit(request.kit.address)
        user.answer(list(self._questions()))
        sas = "" if self.identity else "mint:user-delegation"
        config = given.with_options(
            Config(storage_identity=self.identity, storage_sas=sas), request
        )
        if config.storage_sas:
            self.setup.warn(
                "The HSM has no managed identity, so backups use a SAS. Whoever takes one needs"
                " Storage Blob Data Contributor on the account. Better: --storage-identity ID"
            )
        return find.with_hsm(config, find.named_hsm(self.survey, request.hsm), self.survey.live)

    def _questions(self) -> Iterator[Question]:
        request = self.setup.request
        if self.hsm and not request.container_url:
            why = "no backup was found where you have permission to read"
            if self.unread_for_backups:
                why = "the search for backups is incomplete"
            text = f"The backup container's URL ({why})"
            yield Question("--container-url URL", text, self._container)
        if not request.sd_file and (self.hsm or not given.find_domain(request.path.parent, "")):
            yield Question("--sd-file FILE", "The security domain file", self._domain)
        if not request.kit.address:
            text = "The kit's place (a blob container in another region, or a shared folder)"
            yield Question("--kit ADDRESS", text, self._kit)
        yield from name_question(self.setup)
        if request.contact is None:
            text = "How can you be reached at night (optional; for the emergency card)"
            yield Question("--contact TEXT", text, self._contact, is_optional=True)
        if request.notify is None:
            text = (
                "Alerts (optional: a chat's URL as env:NAME or file:PATH, or a file of addresses)"
            )
            yield Question("--notify", text, self._notify, is_optional=True)

    def _hsm(self, text: str) -> None:
        setup, request = self.setup, self.setup.request
        self.hsm = hsm = find.named_hsm(self.survey, text)
        request.hsm = hsm.name
        setup.reporter.notice(f"Found {hsm.name} in {hsm.location}.")
        if request.container_url:
            self._container(request.container_url)
        else:
            self._search_backups(hsm)
        if not request.sd_file and (path := given.find_domain(request.path.parent, hsm.name)):
            request.sd_file = path
            setup.warn(
                f"Using {path} as the security domain. If it is another HSM's: --sd-file FILE"
            )

    def _search_backups(self, hsm: HsmResource) -> None:
        search = find.find_backups(self.setup, hsm)
        self.setup.request.container_url, self.identity = search.container_url, search.identity
        self.unread_for_backups = search.unread
        # Other teams' accounts always refuse, so that matters only if no backup was found.
        if search.unread and not search.container_url:
            self.setup.reporter.warning(f"⚠ Not searched for backups: {named(search.unread)}")

    def _container(self, text: str) -> None:
        url = given.typed("--container-url", InputType.URL, text)
        place.require_backup_container(self.setup, url)
        self.setup.request.container_url = url
        self.identity = find.find_backups(self.setup, self.hsm).identity if self.hsm else ""

    def _domain(self, text: str) -> None:
        describe_domain(read_domain_file(given.typed_path(text), hsm=self.setup.request.hsm))
        self.setup.request.sd_file = given.typed_path(text)

    def _kit(self, text: str) -> None:
        request, address = self.setup.request, kit_address(text)
        if not place.versions_at(self.setup, address):
            place.check_survival(self.setup, address, self.hsm, request.container_url)
        request.kit = replace(request.kit, address=address)

    def _contact(self, text: str) -> None:
        self.setup.request.contact = text

    def _notify(self, text: str) -> None:
        given.notify_addresses(self.setup.request, text)
        self.setup.request.notify = text or None
