"""Each error has an entry in `docs/errors.md`, and leads its reader there. `website/errors.py` writes that page."""

import pickle
import re
import traceback
import warnings
from contextlib import suppress

import pytest

import quorate
from quorate import consensus, core, jepsen_like, registry
from quorate.cli.failures import CommandFailed, complain
from quorate.core.errors import link_to

from .pages import DOCS

PAGE = (DOCS / "errors.md").read_text()
ENTRIES = re.findall(r"^### (\w+)$", PAGE, re.MULTILINE)
LINK = "`quorate docs errors#noquorum`"


def test_the_page_has_one_entry_for_each_public_error() -> None:
    modules = (quorate, core, consensus, registry, jepsen_like)
    public = {}
    with warnings.catch_warnings(action="error", category=DeprecationWarning):
        for module in modules:
            for name in module.__all__:
                with suppress(DeprecationWarning):  # a former name needs no entry
                    public[name] = getattr(module, name)
    errors = {name for name, one in public.items() if isinstance(one, type) and issubclass(one, Exception)}
    errors -= {"QuorateError", "CallRejected"}  # no caller gets the latter
    assert sorted(ENTRIES) == sorted(errors)


def test_every_link_leads_to_an_entry() -> None:
    kinds: list[type] = [quorate.QuorateError]
    for kind in kinds:
        kinds += kind.__subclasses__()
    anchors = {link.partition("#")[2] for kind in kinds if (link := link_to(kind))}
    assert anchors <= {entry.lower() for entry in ENTRIES}


def test_a_traceback_ends_with_the_link_and_the_message_has_none() -> None:
    error = quorate.NoQuorum("no majority")
    assert vars(error) == {}
    assert traceback.format_exception(error)[-1] == f"See {LINK}\n"
    assert str(error) == "no majority"


def test_notes_can_be_added_and_belong_to_one_error() -> None:
    error = quorate.NoQuorum()
    error.add_note("mine")
    assert pickle.loads(pickle.dumps(error)).__notes__ == error.__notes__ == [f"See {LINK}", "mine"]
    assert quorate.NoQuorum().__notes__ == [f"See {LINK}"]


def test_a_subclass_of_a_user_links_to_its_base() -> None:
    class Mine(quorate.NoQuorum):
        pass

    assert link_to(Mine) == "errors#noquorum"


@pytest.mark.parametrize(
    ("error", "line"),
    [
        (quorate.NoQuorum("no majority"), f"no majority (see {LINK})"),
        (quorate.RemoteError("NoQuorum", "no majority"), f"no majority (see {LINK})"),
        (quorate.RemoteError("KeyError", "'x'"), "'x'"),
        (CommandFailed("nothing was removed"), "nothing was removed"),
    ],
)
def test_the_command_prints_the_link_if_there_is_an_entry(
    error: Exception, line: str, capsys: pytest.CaptureFixture[str]
) -> None:
    complain(error)
    assert capsys.readouterr().err == f"quorate: {line}\n"
