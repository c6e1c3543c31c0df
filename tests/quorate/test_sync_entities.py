"""All entities of a class for code without an event loop, from the handle of `quorate.start` and from a client."""

from dataclasses import dataclass
from pathlib import Path

import pytest

import quorate


@dataclass
class NoteState:
    text: str = ""


class Note(quorate.Durable[NoteState]):
    def write(self, text: str) -> None:
        self.state.text = text

    def read(self, end: str) -> str:
        return f"{self.state.text}{end}"


def test_entities_are_listed_shown_called_and_deleted_without_a_loop(tmp_path: Path) -> None:
    store = f"sqlite://{tmp_path / 'quorate.db'}"
    with quorate.start(exports=[Note], store=store) as handle:
        handle.ready()
        with quorate.connect(store=store) as client:
            for cluster in (handle, client):
                notes = cluster.entities(Note, timeout_s=30)
                for key in ("a", "b"):
                    cluster.entity(Note, key).within(30).call(Note.write, key)
                assert (sorted(notes), list(notes.keys("a")), notes.count()) == (["a", "b"], ["a"], 2)
                assert {one.key: one.value for one in notes.each(Note.read, "!")} == {"a": "a!", "b": "b!"}
                shown = notes.show("a")
                assert shown is not None
                assert shown.state == {"text": "a"}
                assert (notes.delete("a"), notes.delete("a"), notes.show("a")) == (True, False, None)
                with pytest.raises(quorate.ConfigError, match="concurrency"):
                    cluster.entities(Note, concurrency=0).count()
