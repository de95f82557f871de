"""A service may change the letter case of an error code; what is done next does not change."""

import pytest

from drengine.actions.backups import backup_and_restore
from drengine.actions.key_use import instances
from drengine.actions.sql import protectors
from drengine.azure import hsm_data, hsms, operations, storage, subscription
from drengine.azure import sql as arm_sql
from drengine.azure.responses import normalize_code, service_error
from drengine.common.gather import WITHOUT_RESOURCES
from drengine.driver.azure_failures import _DENIAL_CODES
from drengine.estate.azure_error_codes import SERVICE_CODES

DECIDING = {
    *SERVICE_CODES,
    *_DENIAL_CODES,
    *(*hsms._ABSENT, *arm_sql._ABSENT, *WITHOUT_RESOURCES, *subscription._ABSENT),
    *(*hsm_data._NEVER_UPLOADED, hsm_data._BUSY, *operations._NOT_GONE, *storage._BAD_SIGNATURE),
    *(
        *backup_and_restore._UNRELATED_CODES,
        *instances._INCONCLUSIVE_CODES,
        protectors._NOT_ALLOWED_WHILE_INACCESSIBLE,
    ),
    "RoleAssignmentExists",
}


@pytest.mark.parametrize("code", sorted(DECIDING))
def test_a_code_that_decides_something_is_known_in_any_letter_case(code):
    assert normalize_code(code.upper()) == normalize_code(code.lower()) == code


def test_any_other_code_stays_as_the_service_wrote_it():
    assert service_error(b'{"error": {"code": "someThing"}}', {})[0] == "someThing"


async def test_what_is_absent_is_so_in_another_letter_case_too(azure, cloud, new_reply):
    body = {"error": {"code": "RESOURCENOTFOUND", "message": "no"}}
    azure.script = lambda _: new_reply(404, body=body)
    assert await cloud.hsms.get("rg", "lab--hsm") is None
