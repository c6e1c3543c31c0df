"""A data directory to which all users may write, such as a volume of kind or k3s."""

import os
from contextlib import closing

import pytest

from quorate.core.host.real_disk import RealDisk

OTHER = 65534
as_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a file away")


@pytest.fixture(params=[0o777, 0o702], ids=oct)
def disk(request, tmp_path):
    with closing(RealDisk(tmp_path)) as disk:
        disk.make_dir("log")
        for path in ("identity", "log/1"):
            with closing(disk.open(path, create=True)) as file:
                file.append(b"kept")
        tmp_path.chmod(request.param)
        yield disk


def test_it_opens_with_its_data_and_a_warning(disk, caplog):
    disk.lock().release()
    with closing(disk.open("log/1")) as file:
        assert file.read(0, 10) == b"kept"
    assert "could delete them" in caplog.text


@pytest.mark.parametrize("name", ["identity", "log"])
def test_content_that_all_can_change_is_refused(disk, tmp_path, name):
    (tmp_path / name).chmod(0o777)
    with pytest.raises(PermissionError, match=rf"{name}.*mode 0777.*chmod -R o-w"):
        disk.lock()


def test_so_is_such_a_file_in_a_folder(disk, tmp_path):
    (tmp_path / "log/1").chmod(0o666)
    disk.lock().release()
    with pytest.raises(PermissionError, match="mode 0666"):
        disk.open("log/1")


@as_root
@pytest.mark.parametrize("name", ["identity", "log", "link"])
def test_content_of_another_user_is_refused(disk, tmp_path, name):
    (tmp_path / "link").symlink_to("log")
    os.lchown(tmp_path / name, OTHER, OTHER)
    with pytest.raises(PermissionError, match=f"'{name}' in it belongs to another user"):
        disk.lock()
    assert not (tmp_path / "lock").exists()


@as_root
def test_a_file_that_another_user_adds_later_is_not_used(disk, tmp_path):
    disk.lock().release()
    (tmp_path / "identity.tmp").touch()
    os.chown(tmp_path / "identity.tmp", OTHER, OTHER)
    with pytest.raises(PermissionError, match="belongs to another user"):
        disk.open("identity.tmp", create=True)


def test_only_the_node_may_exchange_a_folder(disk, tmp_path):
    disk.lock().release()
    disk.rename("log", "aside")
    disk.make_dir("log")
    (tmp_path / "aside").replace(tmp_path / "log")
    with pytest.raises(PermissionError, match="was replaced"):
        disk.open("log/2", create=True)
