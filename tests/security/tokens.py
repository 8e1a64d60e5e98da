"""A login system of a few lines: a key set in a file, and tokens that are signed with RS256. Only for tests: the key is made in a hurry."""

import base64
import hashlib
import json
import random
import time
from pathlib import Path

BITS = 2048
EXPONENT = 65_537
SHA_256 = bytes.fromhex("3031300d060960864801650304020105000420")
"""How PKCS #1 writes that a hash is SHA-256."""
SMALL_PRIMES = [number for number in range(3, 2000, 2) if all(number % divisor for divisor in range(3, int(number**0.5) + 1, 2))]


def prime(bits: int, draw: random.Random) -> int:
    while True:
        candidate = draw.getrandbits(bits) | 1 | 3 << (bits - 2)
        is_prime = all(candidate % small for small in SMALL_PRIMES) and all(pow(base, candidate - 1, candidate) == 1 for base in (2, 3, 5))
        if is_prime and (candidate - 1) % EXPONENT:
            return candidate


def encode(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


class Issuer:
    def __init__(self, seed: int = 1) -> None:
        draw = random.Random(seed)
        one, other = prime(BITS // 2, draw), prime(BITS // 2, draw)
        self._modulus, self._secret = one * other, pow(EXPONENT, -1, (one - 1) * (other - 1))
        self._name = f"key-{seed}"

    def publish(self, path: Path) -> None:
        """Writes the key set that servers read."""
        modulus = encode(self._modulus.to_bytes(BITS // 8, "big"))
        key = {"kty": "RSA", "use": "sig", "alg": "RS256", "kid": self._name, "n": modulus, "e": encode(EXPONENT.to_bytes(3, "big"))}
        path.write_text(json.dumps({"keys": [key]}))

    def token(self, name: str, *permissions: str, for_s: float = 600.0, audience: str = "mainstay", **more: object) -> str:
        """A token with Temporal's claims, and any others."""
        now = int(time.time())
        claims = {"sub": name, "aud": audience, "iat": now, "exp": now + int(for_s), "permissions": permissions, **more}
        parts = [{"alg": "RS256", "typ": "JWT", "kid": self._name}, claims]
        signed = ".".join(encode(json.dumps(part).encode()) for part in parts)
        digest = SHA_256 + hashlib.sha256(signed.encode()).digest()
        padded = b"\0\1" + b"\xff" * (BITS // 8 - len(digest) - 3) + b"\0" + digest
        signature = pow(int.from_bytes(padded, "big"), self._secret, self._modulus)
        return f"{signed}.{encode(signature.to_bytes(BITS // 8, 'big'))}"
