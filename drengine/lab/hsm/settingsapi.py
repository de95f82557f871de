"""The requests about the settings of an HSM; the service has one, a boolean as a string."""

from __future__ import annotations

from typing import Final

from drengine.lab.hsm import state
from drengine.lab.http_messages import LabFault, Response
from drengine.lab.service import Call, hsm_routes

SETTING: Final = "AllowKeyManagementOperationsThroughARM"
"""The only setting that the service has. Its value is a boolean, written as a string."""
SETTING_VALUES: Final = ("true", "false")


def _setting_body(value: str) -> dict[str, str]:
    return {"name": SETTING, "type": "boolean", "value": value}


def _list_settings(call: Call) -> Response:
    hsm = state.load_active(call, "/settings/read/action")
    return state.answer(call, 200, {"settings": [_setting_body(hsm["setting"])]})


def _require_known_setting(call: Call) -> None:
    if call.match["name"].lower() != SETTING.lower():
        raise LabFault(404, "SettingNotFound", f"The setting {call.match['name']} does not exist.")


def _get_setting(call: Call) -> Response:
    hsm = state.load_active(call, "/settings/read/action")
    _require_known_setting(call)
    return state.answer(call, 200, _setting_body(hsm["setting"]))


def _update_setting(call: Call) -> Response:
    hsm = state.load_active(call, "/settings/write/action")
    _require_known_setting(call)
    value = str(call.request.json_object().get("value")).lower()
    if value not in SETTING_VALUES:
        raise LabFault(400, "BadParameter", "value must be true or false.")
    hsm["setting"] = value
    state.store(call.tx, hsm)
    call.effect, call.target = "hsm.setting", f"{hsm['name']}/{SETTING}"
    return state.answer(call, 200, _setting_body(value))


_SETTING_PATH: Final = "/settings/(?P<name>[A-Za-z]+)"
ROUTES: Final = hsm_routes(
    ("GET", "/settings", _list_settings),
    ("GET", _SETTING_PATH, _get_setting),
    ("PATCH", _SETTING_PATH, _update_setting),
)
