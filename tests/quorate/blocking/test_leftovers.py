"""Which changes of a run are noticed. `test_template.py` has threads and processes."""

PROGRAM = """
import collections, functools, itertools, logging, pathlib, random
import helper
from helper import remember
from quorate.core.runtime.leftovers import Leftovers

log, path, LIMITS = logging.getLogger("app"), pathlib.Path("a") / "b", {"rows": [1000, 2.5]}
count, recent, nested, large = 0, collections.deque([1], 1), {"a": [[]]}, dict.fromkeys(range(5000))
numbers, dice = itertools.count(), random.Random()
class State:
    runs = 0
    def bump(self): self.n = 1
state = State()
@functools.cache
def model(): return object()

def reads(): return log.info("x"), str(path), LIMITS["rows"], helper.twice(2), len(large), random.random()
def assigns():
    global count
    count += 1
def creates():
    global fresh
    fresh = 1
def rotates(): recent.append(2)
def nests(): nested["a"][0].append(1)
def grows(): large[-1] = None
def counts(): next(numbers)
def rolls(): dice.random()
def sets_class(): State.runs += 1
def sets_instance(): state.bump()
def caches(): model()
def defaults(seen=[]): seen.append(1)
def calls_helper(): remember(1)

for function in (reads, assigns, creates, rotates, nests, grows, counts, rolls, sets_class, sets_instance, caches, defaults, calls_helper):
    leftovers = Leftovers(function)
    function()
    print(function.__name__, leftovers.found())
"""
HELPER = "known = set()\ndef remember(one): known.add(one)\ndef twice(one): return 2 * one"


def test_a_change_of_the_applications_objects_is_noticed_and_a_read_is_not(programs):
    programs.write(app=PROGRAM, helper=HELPER)
    program = programs.start("app.py")
    assert program.wait(90) == 0, program.output()
    found = dict(line.partition(" ")[::2] for line in program.output().splitlines())
    assert found.pop("reads") == ""
    assert len(found) == 12 and all(one.startswith("changes ") for one in found.values()), found
    assert (found["nests"], found["calls_helper"]) == ("changes nested", "changes known")
