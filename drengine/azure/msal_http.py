"""Give the Azure CLI's sign-in library the CAs and proxy addresses that the services use."""

import ssl
from typing import Any

import requests
from requests.adapters import HTTPAdapter
from requests.utils import select_proxy

from drengine.azure.proxy import proxy_url


def msal_client(context: ssl.SSLContext, seconds: float) -> requests.Session:
    """Return an HTTP client for MSAL that trusts only `context`, and waits at most `seconds`."""
    session = requests.Session()
    for scheme in ("https://", "http://"):
        session.mount(scheme, _Adapter(context, seconds))
    return session


class _Adapter(HTTPAdapter):
    """A requests adapter with one TLS context for servers and proxies, and a default timeout."""

    def __init__(self, context: ssl.SSLContext, seconds: float) -> None:
        self._context = context
        self._seconds = seconds
        super().__init__(max_retries=1)  # as in MSAL's own client

    def init_poolmanager(self, *args: Any, **options: Any) -> None:
        super().init_poolmanager(*args, **options, ssl_context=self._context)

    def proxy_manager_for(self, proxy: str, **options: Any) -> Any:
        if proxy.lower().startswith("https:"):
            options["proxy_ssl_context"] = self._context
        return super().proxy_manager_for(proxy, **options, ssl_context=self._context)

    def cert_verify(self, *_: Any, **__: Any) -> None:
        """Leave verification to the context; requests would add its own CAs to it."""

    def send(self, request: requests.PreparedRequest, *_: Any, **options: Any) -> requests.Response:
        """Send a request with a timeout, certificate verification and a valid proxy URL."""
        # If a proxy address has no scheme, requests mistakes its host or user name for one.
        proxy = select_proxy(request.url or "", options.get("proxies"))
        options["proxies"] = {"all": proxy_url(proxy)} if proxy else {}
        options["timeout"] = options.get("timeout") or self._seconds
        options["verify"] = True  # not the path in REQUESTS_CA_BUNDLE: the context has it
        return super().send(request, **options)
