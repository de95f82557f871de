"""Read the text of a page without a browser."""

import re
from html import unescape

from web.client import ADDRESS, Client

from drengine.host.home import Home
from drengine.web.sign_in import SignIns
from drengine.web.site import Site


def ask(home, path, name="ada", **more):
    """Ask a new server: each has read the journal up to now."""
    client = Client(Site(Home(home), ADDRESS, SignIns(home)))
    client.sign_in(name, may_note=True)
    return client.ask(path, **more)


def words(answer):
    return " ".join(unescape(re.sub(r"<[^>]+>", "", answer.text)).split())
