"""Certificates, passwords and tokens that exist for one run."""

import json
import secrets
from collections import defaultdict
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path

import jwt
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from jwt.algorithms import ECAlgorithm

from network import HOST

ISSUER = "brew-soak"
AUDIENCE = "brew"
KEY_ID = "soak"
CA_NAME = "CN=Brew soak CA"
LIFETIME = timedelta(days=30)


class Credentials:
    """All servers listen on loopback, so they share one certificate."""

    def __init__(self, folder: Path) -> None:
        folder.mkdir(mode=0o700)
        self.folder = folder
        self.passwords: dict[str, str] = defaultdict(lambda: secrets.token_hex(16))
        ca_key, server_key, self._token_key = (ec.generate_private_key(ec.SECP256R1()) for _ in range(3))

        ca = _certificate(CA_NAME, ca_key, ca_key, x509.BasicConstraints(ca=True, path_length=0))
        addresses = x509.SubjectAlternativeName([x509.IPAddress(ip_address(HOST))])
        certificate = _certificate(f"CN={HOST}", server_key, ca_key, addresses)
        key = server_key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()
        self.ca_file = self.write("ca.crt", ca)
        self.cert_file = self.write("server.crt", certificate)
        self.key_file = self.write("server.key", key)
        self.keystore_file = self.write("keystore.pem", key + certificate)

        jwk = ECAlgorithm.to_jwk(self._token_key.public_key(), as_dict=True)
        jwk.update(kid=KEY_ID, alg="ES256", use="sig")
        self.jwks_file = self.write("jwks.json", json.dumps({"keys": [jwk]}))

    def write(self, name: str, secret: str) -> str:
        """Returns the file's path. An existing file is left alone, because a process may be reading it."""
        file = self.folder / name
        if not file.exists():
            file.touch(mode=0o600)
            file.write_text(secret)
        return str(file)

    def operator_token(self) -> str:
        expiry = datetime.now(UTC) + LIFETIME
        claims = {"iss": ISSUER, "aud": AUDIENCE, "exp": expiry, "sub": "soak", "scope": "brew:operator"}
        return jwt.encode(claims, self._token_key, "ES256", headers={"kid": KEY_ID})


def _certificate(
    subject: str,
    key: ec.EllipticCurvePrivateKey,
    ca_key: ec.EllipticCurvePrivateKey,
    extension: x509.ExtensionType,
) -> str:
    now = datetime.now(UTC)
    certificate = (
        x509.CertificateBuilder()
        .subject_name(x509.Name.from_rfc4514_string(subject))
        .issuer_name(x509.Name.from_rfc4514_string(CA_NAME))
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - timedelta(hours=1))
        .not_valid_after(now + LIFETIME)
        .add_extension(extension, critical=False)
        .sign(ca_key, SHA256())
    )
    return certificate.public_bytes(Encoding.PEM).decode()
