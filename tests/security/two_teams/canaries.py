"""Canaries: random secrets that are planted in one place each, so that finding one says what has leaked."""

import base64
import enum
import secrets
from dataclasses import dataclass


class Audience(enum.IntEnum):
    """Who may see a secret. A caller is cleared for one audience, and so for all smaller ones."""

    ANY_ROLE = 0
    READERS = 1
    """Payloads: every role of the namespace, and of the cluster."""
    WORKERS = 2
    """Callbacks and Nexus headers: `worker`, `write` and `admin` of the namespace."""
    CLUSTER_ADMINS = 3
    """The path and the query of an endpoint's URL."""
    NO_CALLER = 4
    """API keys, JWTs and the server's own credentials."""


@dataclass(frozen=True)
class Canary:
    place: str
    audience: Audience
    forms: frozenset[bytes]


def encoded_forms(secret: bytes) -> frozenset[bytes]:
    """A secret as it is, and as it appears inside longer base64, at each of the three alignments."""
    forms = {secret}
    for skipped in range(3):
        whole_groups = secret[skipped : skipped + (len(secret) - skipped) // 3 * 3]
        forms |= {base64.b64encode(whole_groups), base64.urlsafe_b64encode(whole_groups)}
    return frozenset(forms)


class Canaries:
    def __init__(self) -> None:
        self._planted: dict[str, Canary] = {}
        self._searched: dict[bytes, frozenset[Canary]] = {}

    def new(self, place: str, audience: Audience) -> str:
        """A secret of lower-case letters and digits, which neither JSON, HTML nor a URL escapes."""
        secret = f"s{secrets.token_hex(8)}"
        self.add(place, audience, secret)
        return secret

    def add(self, place: str, audience: Audience, secret: str) -> None:
        """Registers a secret that the server or the identity provider has made."""
        assert place not in self._planted, f"two secrets are called {place}"
        assert len(secret) >= 16, f"{place} is so short that it could be found by chance"

        self._planted[place] = Canary(place, audience, encoded_forms(secret.encode()))
        self._searched.clear()

    def places(self, audience: Audience) -> set[str]:
        return {canary.place for canary in self._planted.values() if canary.audience == audience}

    def found_in(self, data: bytes) -> frozenset[Canary]:
        # Many callers get the same bytes, so the results are cached.
        if data not in self._searched:
            found = (canary for canary in self._planted.values() if any(form in data for form in canary.forms))
            self._searched[data] = frozenset(found)
        return self._searched[data]
