"""`quorate certs make`: a certificate authority for development, and certificates of nodes and clients."""

import re
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from quorate.core import ConfigError, NodeName
from quorate.core.authentication.tls import CLIENTS, SCHEME
from quorate.core.host.real import RealClock, create_private_file, read_file, write_file

from . import output

if TYPE_CHECKING:  # an extra
    from cryptography import x509
    from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePrivateKey

CA_DAYS = 3650
_SKEW = timedelta(hours=1)  # a certificate is valid from earlier on, because clocks differ

certs_app = typer.Typer(name="certs", help="Make certificates for TLS.", no_args_is_help=True)


@certs_app.command()
def make(
    names: Annotated[
        list[str],
        typer.Argument(
            help="Nodes (app@host:port; app@host for any port; * for any text), or `client` for commands and "
            "quorate.connect.",
            metavar="NAME...",
        ),
    ],
    directory: Annotated[Path, typer.Option("--dir", help="Where the files go.", metavar="DIR")] = Path(
        "certs"
    ),
    days: Annotated[int, typer.Option(min=1, max=CA_DAYS, help="How long the certificates are valid.")] = 365,
) -> None:
    """Make or renew certificates, signed by a development CA. The CA is created in DIR on first use."""
    if find_spec("cryptography") is None:
        raise ConfigError("`quorate certs` needs another package: pip install 'quorate[certs]'")
    for cert, key, ca in issue(directory, names, days=days):
        output.say(f"--tls-cert {cert} --tls-key {key} --tls-ca {ca}")


def issue(directory: Path, names: Sequence[str], *, days: float = 365) -> list[tuple[Path, Path, Path]]:
    """Write a certificate for each name, and return the arguments of `TLS` for each. Raises `ConfigError`, `OSError`.

    Existing keys are kept, so a renewal replaces one file, atomically.
    """
    patterns = [CLIENTS if name == "client" else name for name in names]
    for pattern in patterns:
        NodeName.parse(pattern.replace("*", "x"), own=True)
    stems = [re.sub(r"[^\w.@-]", "_", name) for name in names]
    owners: dict[str, str] = {}
    for stem, pattern in zip(stems, patterns, strict=True):
        path, wanted = directory / f"{stem}.pem", pattern.removesuffix(":0")
        if (owner := owners.setdefault(stem, _named_in(path) or wanted)) != wanted:
            raise ConfigError(
                f"{path} would be the file of both {owner} and {wanted}, so nothing was made: use another --dir for one"
            )
    directory.mkdir(parents=True, exist_ok=True)
    ca = directory / "ca.pem"
    if ca.exists() and not (directory / "ca.key").exists():
        raise ConfigError(
            f"{ca} exists without ca.key, so nothing was made: use the CA's directory, or a new one"
        )
    ca_key = _key(directory / "ca.key")
    if not ca.exists():
        write_file(ca, _certificate(ca_key, ca_key, None, CA_DAYS))
    made = []
    for stem, pattern in zip(stems, patterns, strict=True):
        cert, key = directory / f"{stem}.pem", directory / f"{stem}.key"
        write_file(cert, _certificate(_key(key), ca_key, pattern.removesuffix(":0"), days))
        made.append((cert, key, ca))
    return made


def _named_in(path: Path) -> str | None:
    """Return the nodes that a certificate names, or None if the file is missing or invalid."""
    from cryptography import x509

    try:
        extensions = x509.load_pem_x509_certificate(read_file(path)).extensions
        names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except OSError, ValueError, x509.ExtensionNotFound:
        return None
    return ", ".join(
        uri.removeprefix(SCHEME) for uri in names.get_values_for_type(x509.UniformResourceIdentifier)
    )


def _key(path: Path) -> "EllipticCurvePrivateKey":
    """Read a key, which is created first if it does not exist."""
    from cryptography.hazmat.primitives import serialization as pem
    from cryptography.hazmat.primitives.asymmetric import ec

    if not path.exists():
        new = ec.generate_private_key(ec.SECP256R1())
        create_private_file(
            path, new.private_bytes(pem.Encoding.PEM, pem.PrivateFormat.PKCS8, pem.NoEncryption())
        )
    try:
        key = pem.load_pem_private_key(read_file(path), None)
    except ValueError, TypeError:
        key = None
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise ConfigError(f"{path} is not a key from `quorate certs make`: use another directory")
    return key


def _certificate(
    key: "EllipticCurvePrivateKey", ca_key: "EllipticCurvePrivateKey", pattern: str | None, days: float
) -> bytes:
    """Return the certificate for the nodes that `pattern` names, or without one, that of the CA."""
    from cryptography import x509
    from cryptography.hazmat.primitives import hashes, serialization

    now = datetime.fromtimestamp(RealClock().wall(), UTC)
    until = now + timedelta(days=days)
    is_ca = pattern is None
    authority = x509.AuthorityKeyIdentifier.from_issuer_public_key(ca_key.public_key())
    issuer = _subject(f"quorate development CA {(authority.key_identifier or b'').hex()[:8]}")
    usage = x509.KeyUsage(
        not is_ca, False, False, False, False, is_ca, is_ca, False, False
    )  # signs data, or certificates
    builder = (
        x509.CertificateBuilder()
        .subject_name(issuer if pattern is None else _subject(pattern[:64]))
        .issuer_name(issuer)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(min(now, until) - _SKEW)
        .not_valid_after(until)
        .add_extension(x509.BasicConstraints(ca=is_ca, path_length=None), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .add_extension(authority, critical=False)
    )
    if pattern is not None:
        both = [x509.OID_SERVER_AUTH, x509.OID_CLIENT_AUTH]
        names = [x509.UniformResourceIdentifier(SCHEME + pattern)]
        builder = builder.add_extension(x509.ExtendedKeyUsage(both), critical=False)
        builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
    return builder.sign(ca_key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


def _subject(text: str) -> "x509.Name":
    from cryptography import x509

    return x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, text)])
