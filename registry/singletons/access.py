"""The singletons of a node, as the registry of names uses them."""

from collections.abc import Awaitable, Callable
from typing import Any

from quorate.core import Ref, Request
from quorate.registry.names.registration import Name
from quorate.registry.placement.class_check import check_class
from quorate.registry.records.singleton_records import SingletonSpec
from quorate.registry.routing.messages import ENTITY, MESSAGE
from quorate.registry.routing.router import EntityRef, Router


class Access:
    """See `SingletonAccess`. `add` creates or finds a singleton in the store, whatever this node's copy says."""

    def __init__(self, router: Router, add: Callable[[Name[Any], float | None], Awaitable[Ref[Any]]]) -> None:
        self._router = router
        self._add = add

    def ref(self, name: bytes, want: SingletonSpec) -> Ref[Any]:
        router = self._router
        if (partition := want.partition(name)) is not None:
            return router.entity(partition, name)
        if name in router.removed:  # the directory may not have reported the new singleton yet
            router.transport.submit(router.want_changed, name)
        return router.ref(name)

    def check_class(self, want: SingletonSpec, kind: type) -> None:
        check_class(self._router.node.exports, self._router.directory, want, kind)

    def addressed(self, ref: Ref[Any], request: Request) -> Request:
        if not isinstance(ref, EntityRef):
            return request
        content = ref.key, request.method, request.args, request.kwargs
        return Request(ENTITY, content, {}, None, (), request.trace)

    def send(self, ref: Ref[Any], message: object) -> None:
        if isinstance(ref, EntityRef):
            self._router.kernel.request(ref.pid, self.addressed(ref, Request(MESSAGE, (message,), {}, None)))
        else:
            self._router.kernel.send(ref.pid, message)

    def is_exported(self, kind: type) -> bool:
        return self._router.directory.is_exported(self._router.node.exports.known_as(kind))

    async def start(self, name: Name[Any], timeout_s: float | None) -> Ref[Any]:
        return await self._add(name, timeout_s)
