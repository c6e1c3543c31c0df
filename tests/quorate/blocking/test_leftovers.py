"""Which changes of a run are noticed. `test_template.py` has threads and processes."""

import pytest

PROGRAM = """
import collections, contextvars, threading, dataclasses, enum, functools, itertools, logging, os, pathlib, random, re, socket, sqlite3, sys
from random import choice, random as draw
sys.path.append('team')
import helper, teamlib
from helper import remember
from django.dispatch import Signal
from quorate.core.children.leftovers import Leftovers

log, path, LIMITS = logging.getLogger("app"), pathlib.Path("a") / "b", {"rows": [1000, 2.5]}
count, recent, nested, large = 0, collections.deque([1], 1), {"a": [[]]}, dict.fromkeys(range(5000))
numbers, dice = itertools.count(), random.Random()
class State:
    runs = 0
    def bump(self): self.n = 1
state = State()
@functools.cache
def model(): return object()

database, WORD = sqlite3.connect(":memory:"), re.compile("a")
Colour, Pair = enum.Enum("Colour", "red"), collections.namedtuple("Pair", "a b")
@dataclasses.dataclass
class Row:
    n: int = 0
ROW, PAIR = Row(), Pair(1, 2)

def changes_late_item(): large[4000] = 1
def inserts(): database.execute("create table t(x)")
def imports_loaded():
    from helper import remember
    remember(2)
def imports_new(): import late
def calls_team(): teamlib.remember(1)
def exports(): os.environ["SEEN"] = "1"
def reads(): return choice([1]), draw(), WORD.match("a"), Colour.red, PAIR.a, ROW.n, Row(1), os.environ.get("A"), log.info("x"), str(path), LIMITS["rows"], helper.twice(2), len(large), random.random()
def assigns():
    global count
    count += 1
def creates():
    global fresh
    fresh = 1
def rotates(): recent.append(2)
import collections, dataclasses
counter, tally = collections.Counter(old=1), collections.defaultdict(int, old=1)
def renames_in_counter(): counter["new"] = counter.pop("old")
def renames_in_tally(): tally["new"] = tally.pop("old")
class Bag: pass
bag = Bag(); bag.old = 1
def renames_attribute(): del bag.old; bag.new = 1
@dataclasses.dataclass
class Tree:
    children: list[Tree]
    parent: Tree | None = None
TREE = Tree([])
def reads_tree(): return TREE.parent
frozen = frozendict(a=[])
def nests_in_frozen(): frozen["a"].append(1)
def nests(): nested["a"][0].append(1)
def grows(): large[-1] = None
def counts(): next(numbers)
def rolls(): dice.random()
def sets_class(): State.runs += 1
def sets_instance(): state.bump()
def caches(): model()
def defaults(seen=[]): seen.append(1)
def calls_helper(): remember(1)
local, variable, sold, batch = threading.local(), contextvars.ContextVar("variable"), Signal(), []
def collect(**_): batch.append(1)
sold.connect(collect)
def sets_local(): local.runs = 1
def sets_variable(): variable.set(1)
def sets_library(): setattr(logging, "raiseExceptions", False)
def calls_setter(): socket.setdefaulttimeout(5)
def signals(): sold.send(None)

def tell(function):
    leftovers = Leftovers(function)
    function()
    print(function.__name__, leftovers.found())

for function in (reads, reads_tree, renames_in_counter, renames_in_tally, renames_attribute,
                 assigns, creates, rotates, nests, nests_in_frozen, grows, counts, rolls, sets_class, sets_instance, caches, defaults, calls_helper,
                 changes_late_item, inserts, imports_loaded, imports_new, calls_team, exports, sets_local, sets_variable, signals, sets_library, calls_setter):
    tell(function)
"""
HELPER = "known = set()\ndef remember(one): known.add(one)\ndef twice(one): return 2 * one"


@pytest.mark.long
def test_a_change_of_the_applications_objects_is_noticed_and_a_read_is_not(programs):
    (programs.folder / "team").mkdir()
    programs.write(app=PROGRAM, helper=HELPER, late="", **{"team/teamlib": HELPER})
    program = programs.start("app.py")
    assert program.wait(90) == 0, program.output()
    found = dict(line.partition(" ")[::2] for line in program.output().splitlines())
    assert found.pop("reads") == ""
    assert found.pop("reads_tree") == ""
    assert len(found) == 27 and all(found.values()), found
    assert (found["nests"], found["calls_helper"]) == ("changes nested", "changes known")
    assert found["signals"] == "changes batch"
    assert found["nests_in_frozen"] == "changes frozen"
    assert found["sets_library"] == "changes logging.raiseExceptions"


@pytest.mark.long
def test_the_end_of_a_call_needs_no_settings_of_django(programs):
    programs.write(app="import django.db\nfrom quorate.core.children.program import end_call\nend_call()")
    program = programs.start("app.py")
    assert program.wait(90) == 0, program.output()
