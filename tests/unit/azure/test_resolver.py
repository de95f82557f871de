"""A name is looked up in DNS only where the answer shows this machine's path to Azure."""

import asyncio
import socket
from types import SimpleNamespace
from typing import Any

import pytest

from drengine.azure.resources import Resolver
from drengine.common.errors import AzureError


@pytest.fixture(autouse=True)
def dns(monkeypatch):
    def getaddrinfo(host, *_):
        if host != "known.invalid.":
            raise socket.gaierror
        return [(socket.AF_INET, kind, 0, "", ("10.0.0.4", 0)) for kind in (1, 2)]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)


def resolve(host: str, *, proxy: str | None = None, lab: bool = False) -> Any:
    async def refuse(*_, **__):
        raise AzureError("not found", status=404)

    pipeline: Any = SimpleNamespace(
        transport=SimpleNamespace(proxy_for=lambda _: proxy),
        endpoints=SimpleNamespace(resource_manager="https://management.invalid"),
        read=refuse,
    )
    return asyncio.run(Resolver(pipeline, lab=lab).resolve(host))


def test_a_name_has_each_address_once_and_an_unknown_name_has_none():
    assert (resolve("known.invalid"), resolve("other.invalid")) == (["10.0.0.4"], [])


def test_dns_is_not_asked_behind_a_proxy_or_in_a_lab():
    assert resolve("known.invalid", proxy="http://127.0.0.1:1") == []
    assert resolve("known.invalid", lab=True) == []
