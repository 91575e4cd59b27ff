"""Certificates, passwords and tokens that exist for one run."""

import json
import secrets
from collections import defaultdict
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path
from tempfile import mkstemp

import jwt
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from jwt.algorithms import ECAlgorithm

from harness.network import HOST

ISSUER = "brew-soak"
AUDIENCE = "brew"
LIFETIME = timedelta(days=30)


class Authority:
    """A CA with one server certificate, for loopback and `hosts`, and a key that signs tokens."""

    def __init__(self, hosts: Sequence[str] = ()) -> None:
        self.key_id = secrets.token_hex(4)
        ca_key, server_key, token_key = (ec.generate_private_key(ec.SECP256R1()) for _ in range(3))
        name = f"CN=Brew test CA {self.key_id}"
        self.ca = _certificate(name, ca_key, name, ca_key, x509.BasicConstraints(ca=True, path_length=0))
        addresses = x509.SubjectAlternativeName([x509.IPAddress(ip_address(HOST)), *map(x509.DNSName, hosts)])
        self.certificate = _certificate(f"CN={HOST}", server_key, name, ca_key, addresses)
        self.key = server_key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()

        self._token_key = jwt.Key.load(token_key, "ES256")
        self.jwk = ECAlgorithm.to_jwk(token_key.public_key(), as_dict=True)
        self.jwk.update(kid=self.key_id, alg="ES256", use="sig")

    def token(self, subject: str, lifetime: timedelta = LIFETIME, **claims: object) -> str:
        now = datetime.now(UTC)
        claims |= {"iss": ISSUER, "aud": AUDIENCE, "iat": now, "exp": now + lifetime, "sub": subject}
        return jwt.encode(claims, self._token_key, headers={"kid": self.key_id})


class Credentials:
    """All servers listen on loopback, so they share one certificate."""

    def __init__(self, folder: Path) -> None:
        folder.mkdir(mode=0o700)
        self.folder = folder
        self.passwords: dict[str, str] = defaultdict(lambda: secrets.token_hex(16))
        self.issue_from(Authority())
        self.trust(self.authority)

    def issue_from(self, authority: Authority) -> None:
        """Writes the server certificate of `authority`, which also signs all later tokens."""
        self.authority = authority
        self.cert_file = self.write("server.crt", authority.certificate)
        self.key_file = self.write("server.key", authority.key)
        self.keystore_file = self.write(f"keystore-{authority.key_id}.pem", authority.key + authority.certificate)

    def trust(self, *authorities: Authority) -> None:
        """Writes the CA certificates and the signing keys that clients and services accept."""
        self.ca_file = self.write("ca.crt", "".join(each.ca for each in authorities))
        self.jwks_file = self.write("jwks.json", json.dumps({"keys": [each.jwk for each in authorities]}))

    def password_file(self, user: str) -> str:
        return self.write(f"{user}.password", self.passwords[user])

    def write(self, name: str, secret: str) -> str:
        """Returns the file's path. The file is replaced atomically, because a process may be reading it."""
        descriptor, temporary = mkstemp(dir=self.folder)
        with open(descriptor, "w") as file:
            file.write(secret)
        return str(Path(temporary).replace(self.folder / name))

    def operator_token(self) -> str:
        return self.authority.token("soak", scope="brew:operator")


def _certificate(
    subject: str,
    key: ec.EllipticCurvePrivateKey,
    ca_name: str,
    ca_key: ec.EllipticCurvePrivateKey,
    extension: x509.ExtensionType,
) -> str:
    now = datetime.now(UTC)
    certificate = (
        x509.CertificateBuilder()
        .subject_name(x509.Name.from_rfc4514_string(subject))
        .issuer_name(x509.Name.from_rfc4514_string(ca_name))
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - timedelta(hours=1))
        .not_valid_after(now + LIFETIME)
        .add_extension(extension, critical=False)
        .sign(ca_key, SHA256())
    )
    return certificate.public_bytes(Encoding.PEM).decode()
