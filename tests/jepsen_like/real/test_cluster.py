"""The stores of a real cluster, and its journal. `tests/quorate/test_demo.py` runs a cluster on each store."""

import asyncio
import os
import sys

import pytest

from quorate.core import ConfigError
from quorate.jepsen_like import HarnessError
from quorate.jepsen_like.real.cluster import RealCluster
from quorate.jepsen_like.real.journal import RELEASE_BYTES, JournalReader, JournalWriter
from quorate.jepsen_like.real.spec import RealSpec

SPEC = RealSpec("store", nodes=1, network="proxy")


def test_an_unknown_store_is_refused_without_its_password():
    with pytest.raises(ConfigError, match="must be raft, pysyncobj, etcd, sqlite or postgresql") as caught:
        RealCluster(SPEC, store="etcd://user:secret@127.0.0.1:1/name")
    assert "secret" not in str(caught.value)


def test_a_missing_etcd_is_named(monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(ConfigError, match="etcd is not installed"):
        RealCluster(SPEC, store="etcd")


def test_an_etcd_that_exits_ends_the_start_with_its_last_words(monkeypatch, tmp_path):
    (tmp_path / "etcd").write_text("#!/bin/sh\necho no space left\nexit 3\n")
    (tmp_path / "etcd").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)

    async def main():
        async with RealCluster(SPEC, store="etcd"):
            pass

    with pytest.raises(HarnessError, match="etcd exited with code 3: no space left"):
        asyncio.run(main())


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux frees a part of a file")
def test_the_journal_frees_the_space_of_records_that_were_read(tmp_path):
    path, text = tmp_path / "journal", "x" * (RELEASE_BYTES // 3)
    reader, writer = JournalReader(path), JournalWriter(path)
    for number in range(10):
        writer.write(number, text)
        assert list(reader.read()) == [[number, text]]
    reader.close()
    assert path.stat().st_blocks * 512 < RELEASE_BYTES
