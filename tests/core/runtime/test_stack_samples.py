"""The stack of another thread is read without a garbage collection in between, during which that thread could run."""

import gc
import sys
import threading

import pytest

from quorate.core.runtime.loop_monitor import frames_of


@pytest.mark.skipif(sys.version_info >= (3, 12), reason="later versions do not collect inside an allocation")
def test_no_collection_starts_while_frames_are_made():
    during = []

    def collecting(phase, info):
        if sys._getframe(1).f_code is frames_of.__code__:
            during.append(phase)

    def deep(depth):
        return deep(depth - 1) if depth else frames_of(threading.get_ident())

    before = gc.get_threshold()
    gc.callbacks.append(collecting)
    gc.set_threshold(1, *before[1:])
    try:
        frames = deep(20)
    finally:
        gc.set_threshold(*before)
        gc.callbacks.remove(collecting)
    assert len(frames) > 20 and not during and gc.isenabled()
