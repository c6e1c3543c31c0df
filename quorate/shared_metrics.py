"""The metrics of all workers of a web server, whichever of them is scraped. Needs `pip install 'quorate[metrics]'`.

    metrics = SharedMetrics("/run/shop/metrics", at="0.0.0.0:9102")
    app = FastAPI(lifespan=quorate.asgi.lifespan(exports=[Ledger], store=url, metrics=metrics))

Each worker has a node of its own, and a thread that writes the node's metrics to a file in a shared folder. A scrape reads
all files, so it never waits for another worker. prometheus_client's own files (`*.db`) cannot serve here: they keep the
values of a killed worker, and those of a link or a job that is gone.
"""

import asyncio
import errno
import hashlib
import logging
import os
import threading
import time
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager, suppress
from pathlib import Path

from prometheus_client import CollectorRegistry, start_http_server, write_to_textfile
from prometheus_client.core import Metric
from prometheus_client.parser import text_string_to_metric_families
from prometheus_client.registry import Collector

from .core import Address, ConfigError
from .metrics import NodeCollector
from .node import Node

log = logging.getLogger("quorate.node")

FOLDER_VARIABLE = "PROMETHEUS_MULTIPROC_DIR"
WRITE_EVERY_S = 5.0
EXPIRES_S = 20.0  # an older file is that of a worker that was killed, or is frozen


class SharedMetrics(Collector):
    """The metrics of all nodes that share `folder`, by default `$PROMETHEUS_MULTIPROC_DIR`. They are about 5 s old at most.

    Pass it to `lifespan` or `WithNode`, or use `publishing`. With `at`, such as "0.0.0.0:9102", one worker serves the metrics
    there, and another takes over when it ends. Or register this collector in the registry that your application serves.
    Raises `ConfigError`.

    A killed or frozen worker is left out after 20 s. If another program has the port, the workers wait for it. There are no
    metrics per singleton.
    """

    def __init__(self, folder: str | os.PathLike[str] | None = None, *, at: str | None = None) -> None:
        folder = folder or os.environ.get(FOLDER_VARIABLE)
        if not folder:
            raise ConfigError(
                f"the workers need a folder to share their metrics: pass one, or set {FOLDER_VARIABLE}"
            )
        self._folder = Path(folder).absolute()
        self._address = None if at is None else Address.parse(at)

    def collect(self) -> list[Metric]:
        """Return the metrics of all living workers, and delete the files of the others."""
        families: dict[str, Metric] = {}
        for file in sorted(self._folder.glob("quorate_*.prom")):
            for family in text_string_to_metric_families(_read_unless_expired(file)):
                if families.setdefault(family.name, family) is not family:
                    families[family.name].samples += family.samples
        return list(families.values())

    @asynccontextmanager
    async def publishing(self, node: Node) -> AsyncIterator[None]:
        """Share the metrics of an open node while the body runs. Raises `OSError` for an unusable folder or address."""
        registry = CollectorRegistry()
        registry.register(NodeCollector(node))
        file = self._folder / f"quorate_{hashlib.sha256(node.name.encode()).hexdigest()[:16]}.prom"
        publisher = _Publisher(registry, file, self, self._address)
        try:
            await asyncio.to_thread(publisher.start)
            yield
        finally:
            await asyncio.to_thread(publisher.stop)


class _Publisher:
    """One worker's thread. It also runs while the event loop is blocked, and then reports that."""

    def __init__(
        self, own: CollectorRegistry, file: Path, shared: Collector, address: Address | None
    ) -> None:
        self._own = own
        self._file = file
        self._shared = CollectorRegistry()
        self._shared.register(shared)
        self._unbound = address  # None once this worker serves it
        self._server = ExitStack()
        self._stopped = threading.Event()
        self._turn = threading.Lock()  # nothing is written or bound after `stop`

    def start(self) -> None:
        self._publish()
        threading.Thread(target=self._run, name="quorate-metrics", daemon=True).start()

    def stop(self) -> None:
        self._stopped.set()
        with self._turn, self._server, suppress(OSError):  # otherwise the file expires
            self._file.unlink()

    def _run(self) -> None:
        failing = False
        while not self._stopped.wait(WRITE_EVERY_S):
            try:
                self._publish()
                failing = False
            except OSError as error:
                if not failing:
                    log.warning("cannot publish metrics (this worker keeps trying): %r", error)
                failing = True

    def _publish(self) -> None:
        with self._turn:
            if self._stopped.is_set():
                return
            self._file.parent.mkdir(parents=True, exist_ok=True)
            write_to_textfile(str(self._file), self._own)
            if self._unbound is not None:
                self._serve_if_free(self._unbound)

    def _serve_if_free(self, address: Address) -> None:
        try:
            server, _ = start_http_server(address.port, address.host, self._shared)
        except OSError as error:
            if error.errno == errno.EADDRINUSE:  # another worker serves it
                return
            raise OSError(error.errno, f"cannot serve metrics at {address}: {error.strerror}") from error
        log.info("this worker serves the metrics of all workers at %s", address)
        self._unbound = None
        self._server.callback(server.server_close)
        self._server.callback(server.shutdown)


def _read_unless_expired(file: Path) -> str:
    with suppress(FileNotFoundError):  # its worker has just stopped
        if time.time() - file.stat().st_mtime < EXPIRES_S:
            return file.read_text(encoding="utf-8")
        file.unlink()
    return ""
