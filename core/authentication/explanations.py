"""Turns the failures of a dial into errors that say what to do."""

import ssl

from quorate.core.errors import (
    CookieMismatch,
    HandshakeFailed,
    LinkError,
    LinkForbidden,
    NameInUse,
    OtherCluster,
    TLSMismatch,
    VersionMismatch,
)
from quorate.core.values.address import Address

from .handshake import VERSION_MAX, VERSION_MIN, Failed, Failure, Refusal

_NOT_TLS = (
    "WRONG_VERSION_NUMBER",
    "RECORD_LAYER_FAILURE",
)  # what OpenSSL says about other bytes, by its version
_UNKNOWN_CA = (18, 19, 20, 21)  # OpenSSL's X509_V_ERR codes for a chain that ends in no trusted CA
_BUSY = "its event loop is blocked or overloaded: see its log. Nodes wait longer with a higher LinkConfig.handshake_s"
_BOTH = "use TLS on both sides (tls=, or --tls-cert, --tls-key and --tls-ca), or on neither"


def dial_error(address: Address, error: Exception, limit_s: float) -> LinkError:
    """Explain why a dial has failed that had `limit_s` seconds."""
    if isinstance(error, TimeoutError):
        return HandshakeFailed(
            f"{address} did not answer within {limit_s:g} s. It is unreachable, or {_BUSY}"
        )
    return error if isinstance(error, LinkError) else connect_error(address, error)


def connect_error(address: Address, error: Exception) -> LinkError:
    """Explain why no connection to `address` could be made."""
    if isinstance(error, ConnectionRefusedError):
        problem = LinkError(f"nothing listens at {address}: the node is not running, or has another name")
        problem.refused = True
        return problem
    if isinstance(error, ssl.SSLCertVerificationError) and error.verify_code in _UNKNOWN_CA:
        return TLSMismatch(
            f"the certificate of {address} is from a CA that this side does not trust ({error.verify_message}): "
            "give both sides the same CA (--tls-ca), and certificates from it"
        )
    if isinstance(error, ssl.SSLCertVerificationError):
        return TLSMismatch(
            f"the certificate of {address} is invalid ({error.verify_message}): that node needs a current one, "
            "from a CA that this side trusts (--tls-ca)"
        )
    if isinstance(error, ssl.SSLError) and error.reason in _NOT_TLS:
        return TLSMismatch(f"{address} does not use TLS, but this side does: {_BOTH}")
    return LinkError(
        f"cannot connect to {address}: {getattr(error, 'strerror', None) or str(error) or 'it closed the connection'}"
    )


def handshake_error(address: Address, failed: Failed, *, after_tls: bool = False) -> LinkError:
    """Return the error for the caller that dialled `address`. `after_tls`: the peer sent nothing after its TLS handshake."""
    if failed.failure is Failure.TIMEOUT:
        return HandshakeFailed(f"the handshake with {address} failed: {failed.detail}. Perhaps {_BUSY}")
    if failed.failure is Failure.TLS:
        return TLSMismatch(f"{address} requires TLS, but this side does not use it: {_BOTH}")
    if failed.failure is Failure.HUNG_UP and after_tls:  # asyncio does not send the alert that would say why
        return HandshakeFailed(
            f"{address} closed the connection after the TLS handshake. Unless it is stopping, it has refused this "
            "side's certificate as expired, or as from an unknown CA: see its log"
        )
    if failed.failure is Failure.WRONG_COOKIE:
        return CookieMismatch(
            f"{address} has a different cookie: give both sides the same one "
            "(--cookie-file, QUORATE_COOKIE or ~/.quorate.cookie)"
        )
    if failed.failure is Failure.VERSION and failed.versions is not None:
        low, high = failed.versions
        return VersionMismatch(
            f"{address} supports protocol versions {low} to {high}, this side {VERSION_MIN} to {VERSION_MAX}: "
            "upgrade the older of the two"
        )
    if failed.failure is Failure.HUNG_UP:
        return HandshakeFailed(
            f"{address} closed the connection before it accepted this one; it may be stopping"
        )
    match failed.refusal:
        case Refusal.NAME_IN_USE:
            return NameInUse(
                f"{address} is linked to another running node with this node's name: stop that one, or start "
                "this one under another name"
            )
        case Refusal.DRAINING:
            return HandshakeFailed(f"{address} is stopping and accepts no new links")
        case Refusal.UNWANTED:
            return HandshakeFailed(
                f"{address} has disconnected from this node: call connect() there to allow links again"
            )
        case Refusal.TOPOLOGY:
            return LinkForbidden(f"the topology of {address} does not allow a link with this node")
        case Refusal.MISNAMED:
            return TLSMismatch(
                f"{address} has refused this node, because its certificate does not name it: use one that does"
            )
        case Refusal.OTHER_CLUSTER:
            return other_cluster(address)
        case Refusal.NOTHING_LISTENS:
            problem = LinkError(f"{address} cannot relay to a node that does not listen")
            problem.refused = True
            return problem
    return HandshakeFailed(f"the handshake with {address} failed: {failed.detail}")


def other_cluster(address: Address, cluster: bytes = b"", led: bool = False) -> OtherCluster:
    return OtherCluster(
        f"{address} belongs to another cluster, so this node does not link to it. If both clusters are needed, for example "
        "because one is a restored backup, give them different cookies. Otherwise, see with `quorate names` which of them has "
        "your names, and restart the other one's nodes. If they have data directories, give them new ones, and keep the old "
        "ones",
        cluster,
        led,
    )
