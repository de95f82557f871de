"""Build what `recover` reads of a working HSM, from its consumers and what happened to each."""

from dataclasses import replace
from urllib.parse import urlsplit

from drengine.estate.access.reading import (
    Barrier,
    ConsumerAccess,
    KeyRead,
    RecordedAccess,
    RolesRead,
    Unread,
)
from drengine.estate.azure_resources import Database
from drengine.estate.consumers.key_users import key_and_version
from support.access_readings import KID, healthy, role


def reading_of(*states):
    """Return the reading for pairs of a consumer and its accidents, separated by blanks.

    The accidents are `no-role`, `disabled`, `purged`, `down`, `unreadable`, and `group`: an unknown
    principal has the role in its place.
    """
    usual = healthy()
    consumers, keys, roles = [], [], []
    for consumer, words in states:
        accidents, uri = words.split(), consumer.key_uri or KID
        resource = replace(consumer, key_uri=uri, principals=(consumer.id.lower(),))
        unread = Unread(Barrier.ROLE, "403") if "unreadable" in accidents else None
        down = (Database("orders", "Inaccessible"),) if "down" in accidents else ()
        consumers.append(ConsumerAccess(resource, unread, inaccessible=down))
        name, number = key_and_version(uri)
        version = replace(usual.keys[0].version, name=name, version=number)
        version = replace(version, enabled="disabled" not in accidents)
        keys.append(KeyRead(uri, version=None if "purged" in accidents else version))
        if "no-role" not in accidents:
            roles.append(role("group" if "group" in accidents else consumer.id.lower(), "/keys"))
    host = urlsplit(keys[0].uri).hostname
    return replace(
        usual,
        key_store_name=host.partition(".")[0],
        host=host,
        consumers=tuple(consumers),
        keys=tuple(keys),
        roles=RolesRead(tuple(roles)),
        recorded=RecordedAccess(),
    )
