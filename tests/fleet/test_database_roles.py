"""The manual's database roles work, a missing grant is named, and a token needs verified TLS."""

import re
from pathlib import Path

import psycopg
import pytest
from support.managed_identity import managed_identity
from support.postgres_server import running

from drengine.azure.token_cache import claims_unverified
from drengine.common.errors import InputError, JournalError
from drengine.engine.journal.postgres_database import PostgresDatabase
from drengine.fleet.open import open_fleet
from drengine.host.home import Home

MANUAL = Path(__file__).parents[2] / "docs/reference/fleet.md"


@pytest.mark.slow
@pytest.mark.usefixtures("postgres")  # skips without PostgreSQL; roles need a server of their own
def test_the_roles_of_the_manual_and_the_grants_of_the_error_are_enough(tmp_path):
    with running() as server, psycopg.connect(server.url, autocommit=True) as admin:

        def fleet_of(role):
            return open_fleet(Home(tmp_path, database=server.url.replace("postgres@", f"{role}@")))

        admin.execute('CREATE ROLE drengine LOGIN; CREATE ROLE "New-One" LOGIN')
        admin.execute(re.findall("```sql(.*?)```", MANUAL.read_text(), re.DOTALL)[0])
        admin.execute("CREATE ROLE rita LOGIN IN ROLE drengine_reader")
        for role in ("drengine", "olga"):
            with fleet_of(role) as fleet:
                fleet.submit("r-1", role, {})
        with fleet_of("rita") as fleet:
            assert fleet.workers() == []
            with pytest.raises(JournalError, match="lacks a grant"):
                fleet.submit("r-1", "rita", {})
        with pytest.raises(JournalError, match="lacks a grant") as caught, fleet_of("New-One"):
            pass
        admin.execute("".join(re.findall("GRANT .*;", caught.value.hint)))
        with fleet_of("New-One") as fleet:
            fleet.submit("r-1", "new", {})


@pytest.mark.parametrize(
    "rest", ["localhost/d", "localhost/d?sslmode=require", "/d?sslmode=verify-full"]
)
def test_no_token_is_requested_without_verified_tls(rest):
    with pytest.raises(InputError):
        PostgresDatabase(f"postgresql://{rest}", "drengine", pytest.fail)


async def test_the_password_is_a_token_of_the_managed_identity(monkeypatch, tmp_path):
    sent = {}

    def connect(text, **_):
        sent.update(psycopg.conninfo.conninfo_to_dict(text))
        raise psycopg.OperationalError

    monkeypatch.setattr(psycopg, "connect", connect)
    ids = dict.fromkeys(("AZURE_TENANT_ID", "AZURE_CLIENT_ID", "AZURE_SUBSCRIPTION_ID"), "id")
    url = "postgresql://localhost/d?sslmode=verify-full"
    home = Home(tmp_path, database=url, database_auth="managed-identity")
    with managed_identity({**ids, "HTTPS_PROXY": "unused"}, "worker") as env:
        for name, value in env.items():
            monkeypatch.setenv(name, value)
        with pytest.raises(JournalError), home.open():
            pass
    assert claims_unverified(sent["password"])["aud"] == "https://ossrdbms-aad.database.windows.net"
