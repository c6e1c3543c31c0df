"""The names under which exported objects are known on other nodes."""

import subprocess
import sys
from pathlib import Path

import pytest

from quorate.core import Codec, ConfigError, Exports, ProcessNode
from quorate.core.host.real import real_runtime
from quorate.registry.routing.messages import teach

SHOP = """
from quorate.core import Exports, GenServer
class Till(GenServer): ...
print(Exports().known_as(Till))
"""


@pytest.mark.long
@pytest.mark.parametrize("how", [["shop/till.py"], ["-m", "shop.till"]])
def test_a_class_has_one_name_whether_its_module_is_imported_or_run(tmp_path: Path, how: list[str]) -> None:
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop" / "till.py").write_text(SHOP)
    done = subprocess.run([sys.executable, *how], cwd=tmp_path, capture_output=True, text=True, check=True)
    # (What `python shop/till.py` runs could only be imported as `till`.)
    assert done.stdout.strip() == ("till.Till" if how == ["shop/till.py"] else "shop.till.Till")


def test_a_thing_is_found_by_its_former_names_which_nothing_else_can_have() -> None:
    class One(Exception): ...

    class Other(Exception): ...

    exports = Exports()
    exports.export(One, "one", formerly=["old", "older"])
    assert exports.message_type("older") is One and exports.name_of(One) == "one"
    with pytest.raises(ConfigError, match="'old' is already used"):
        exports.export(Other, "other", formerly=["old"])
    with pytest.raises(ConfigError, match="not exported"):
        exports.name_of(Other)


def test_the_names_that_travel_do_not_change_when_a_class_moves() -> None:
    """Nodes with other versions use these names, so new ones may be added here, but none may change."""
    node = ProcessNode("n@127.0.0.1:1", runtime=real_runtime(), creation=1)
    teach(Codec(), node.exports)
    own = {"quorate.core.supervision.supervisor.ChildInfo", "quorate.core.supervision.supervisor.ChildCounts"}
    messages = "Prepare Prepared Forget Ask Offer Nothing Refused Owner Flush Flushed Lost"
    messages += " BulkBegin BulkPart BulkReceived Probe ProbeReply"
    assert set(node.exports._names.values()) == own | {
        f"quorate.singleton.1.{name}" for name in messages.split()
    }
