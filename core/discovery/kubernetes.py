"""Peers from the Kubernetes API: the pods that a label selector matches.

The pod's service account needs the permission to `list` pods in its namespace.
"""

import asyncio
import json
import os
import ssl
from http import HTTPStatus
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.parse import quote
from urllib.request import HTTPSHandler, OpenerDirector, ProxyHandler, Request, build_opener

from quorate.core.errors import ConfigError
from quorate.core.values.address import Address

from .discovery import Discovery

ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")  # mounted into every pod
ANSWER_S = 5.0
ANSWER_LIMIT_BYTES = 64 * 1024 * 1024
_ADVICE: dict[int, str] = {
    HTTPStatus.UNAUTHORIZED: ". It does not accept the token of this pod's service account",
    HTTPStatus.FORBIDDEN: ". The service account of this pod needs a role with the verb `list` for `pods`",
    HTTPStatus.TOO_MANY_REQUESTS: ". It is overloaded, or limits the rate of requests",
}


class Kubernetes(Discovery):
    """The pods that `selector` matches, for example `app=billing`, each with the same port.

    `namespace` is by default that of this pod. `api` (a URL) and `account` (the folder with the token) are those that
    Kubernetes provides in each pod. The pod's own API is asked directly; `$HTTPS_PROXY` applies only to an `api` that is given.
    """

    def __init__(
        self,
        selector: str,
        port: int,
        *,
        namespace: str | None = None,
        api: str | None = None,
        account: str | Path = ACCOUNT,
    ) -> None:
        self._selector = selector
        self._port = port
        self._namespace = namespace
        self._api = api or _api_of_pod()
        self._own_api = not api
        self._account = Path(account)

    async def peers(self) -> set[str]:
        pods = await asyncio.to_thread(self._pods)
        return {str(Address(ip, self._port)) for pod in pods if (ip := _address_of(pod))}

    def _pods(self) -> list[dict[str, Any]]:
        """Ask the API. Raises `OSError`, and `ValueError` for an answer that is not a list of pods."""
        token = (self._account / "token").read_text().strip()  # Kubernetes replaces it from time to time
        namespace = self._namespace or (self._account / "namespace").read_text().strip()
        url = f"{self._api}/api/v1/namespaces/{quote(namespace)}/pods?labelSelector={quote(self._selector)}"
        request = Request(url, headers={"Authorization": f"Bearer {token}", "Accept": "application/json"})
        try:
            with self._opener().open(request, timeout=ANSWER_S) as answer:
                content = json.loads(answer.read(ANSWER_LIMIT_BYTES))
        except HTTPError as refusal:
            with refusal:
                raise OSError(
                    f"{self._api} refused to list the pods of namespace {namespace} ({refusal})"
                    + _ADVICE.get(refusal.code, "")
                ) from None
        match content:
            case {"items": list(pods)}:
                return pods
        raise ValueError(f"{self._api} did not answer with a list of pods")

    def _opener(self) -> OpenerDirector:
        context = None
        if self._api.startswith("https:"):
            context = ssl.create_default_context(cafile=self._account / "ca.crt")
            # Python sets this flag, and then refuses the CAs of older clusters, which have no key identifiers.
            context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        # Clusters exempt their API from a proxy by a network in `$NO_PROXY`, which urllib does not understand.
        return build_opener(ProxyHandler({} if self._own_api else None), HTTPSHandler(context=context))


def _api_of_pod() -> str:
    try:
        host, port = os.environ["KUBERNETES_SERVICE_HOST"], os.environ["KUBERNETES_SERVICE_PORT"]
    except KeyError:
        raise ConfigError(
            "this process does not run in a pod of Kubernetes, so its API must be given: api=..."
        ) from None
    return f"https://{Address(host, int(port))}"


def _address_of(pod: dict[str, Any]) -> str | None:
    """The pod's IP address, if it has one, and has neither ended nor is being deleted."""
    status = pod.get("status", {})
    ip: str | None = status.get("podIP")
    over = status.get("phase") in ("Succeeded", "Failed") or pod.get("metadata", {}).get("deletionTimestamp")
    return None if over else ip
