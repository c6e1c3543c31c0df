"""Unpacks the data of the releases. `write.py` says what is in it."""

import tarfile
from pathlib import Path

import pytest


def unpacked(commit, folder):
    with tarfile.open(Path(__file__).with_name(f"{commit}.tar.xz")) as archive:
        archive.extractall(folder, filter="data")
    return folder


@pytest.fixture
def first(tmp_path):
    return unpacked("7a9f9be", tmp_path / "first")


@pytest.fixture
def second(tmp_path):
    return unpacked("9c7a5bea", tmp_path / "second")


@pytest.fixture
def third(tmp_path):
    return unpacked("fd751cf4", tmp_path / "third")


@pytest.fixture(params=["c9c6f4a1", "7c7612ce", "c604209c"])
def fifth(request, tmp_path):
    """Each one from the fifth on."""
    return unpacked(request.param, tmp_path / "fifth")


@pytest.fixture(params=["7c7612ce", "c604209c"])
def sixth(request, tmp_path):
    """Each one from the sixth on."""
    return unpacked(request.param, tmp_path / "sixth")


@pytest.fixture
def seventh(tmp_path):
    return unpacked("c604209c", tmp_path / "seventh")


@pytest.fixture(params=["71e70bd0", "c9c6f4a1", "7c7612ce", "c604209c"])
def release(request, tmp_path):
    """Each one from the fourth on."""
    return unpacked(request.param, tmp_path / "release")
