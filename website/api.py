"""The pages of the API reference: one for each topic in `docs/reference.md`, and one for the errors.

A page consists of directives, which mkdocstrings replaces with signatures and docstrings.
"""

import dataclasses
import inspect
import json
import pkgutil
import re
from collections.abc import Iterator
from typing import Any

import quorate

from .internals import has_internal_constructor, internal_members

NAME = re.compile(r"`([\w.]+)`")
TOPIC_ROW = re.compile(r"^\| (?P<topic>[A-Z][\w ]+) \| (?P<names>`.*`) \|$", re.MULTILINE)
MAIN_CELL = re.compile(r"^\| `.*?` \|", re.MULTILINE)
AFTER_NAMES = "\n## Settings\n"
# `Node` inherits dozens of members for processes, which would come before those that every program needs.
FIRST_OF_NODE = "open ready drain close failed singleton entity named registry groups singletons jobs members name exports"


def resolve(name: str) -> Any:
    return pkgutil.resolve_name(f"quorate.{name}")


def is_error(value: object) -> bool:
    return isinstance(value, type) and issubclass(value, quorate.QuorateError)


def listed_names(reference: str) -> dict[str, list[str]]:
    """The names in the reference's table of topics."""
    tables = reference.partition(AFTER_NAMES)[0]
    return {topic: NAME.findall(names) for topic, names in TOPIC_ROW.findall(tables)}


def contents_of(name: str) -> Iterator[str]:
    """The public classes and functions of a module."""
    module = resolve(name)
    own = [one for one, value in vars(module).items() if inspect.getmodule(value) is module]
    for member in getattr(module, "__all__", own):
        value = getattr(module, member)
        public = not member.startswith("_") and member not in internal_members(name)
        if public and (inspect.isclass(value) or inspect.isfunction(value)):
            yield f"{name}.{member}"


def topics_of(reference: str) -> dict[str, list[str]]:
    """The entries of each page: the listed names, all errors, and what the listed modules contain besides."""
    listed = listed_names(reference)
    errors = [name for name in dir(quorate) if is_error(getattr(quorate, name))]
    listed["Errors"] += [name for name in errors if not any(name in names for names in listed.values())]
    shown = [resolve(name) for names in listed.values() for name in names]

    topics: dict[str, list[str]] = {topic: [] for topic in listed}
    for topic, names in listed.items():
        for name in names:
            topics[topic].append(name)
            if inspect.ismodule(resolve(name)):
                topics[topic] += [one for one in contents_of(name) if resolve(one) not in shown]
    return topics


def file_of(topic: str) -> str:
    return f"api/{topic.lower().replace(' ', '-')}.md"


def class_options(name: str, shown: list[object]) -> dict[str, object]:
    """A class links to a base that has an entry. The members of an internal base are shown as its own."""
    kind = resolve(name)
    bases = [base for base in kind.__bases__ if base.__module__.startswith("quorate.")]
    has_internal_base = any(base not in shown for base in bases)
    return {
        "filters": ["!^_", *(f"!^{member}$" for member in internal_members(name))],
        "merge_init_into_class": not (has_internal_constructor(name) or is_error(kind)),
        "inherited_members": has_internal_base and not is_error(kind),
        "show_bases": not has_internal_base,
        # A default says something, but the expression that `__init__` assigns does not.
        "show_attribute_values": dataclasses.is_dataclass(kind) or "__init__" not in vars(kind),
    }


def members_of_node() -> list[str]:
    annotated = [name for kind in quorate.Node.__mro__ for name in inspect.get_annotations(kind)]
    names = dict.fromkeys([*FIRST_OF_NODE.split(), *sorted([*dir(quorate.Node), *annotated])])
    return [name for name in names if not name.startswith("_") and name not in internal_members("Node")]


def directive(name: str, shown: list[object]) -> str:
    options: dict[str, object] = {"heading": name, "toc_label": name}
    if inspect.ismodule(resolve(name)):
        options["members"] = False  # they have directives of their own
    elif inspect.isclass(resolve(name)):
        options |= class_options(name, shown)
    if name == "Node":
        options |= {"members": members_of_node(), "group_by_category": False}
    return f"::: quorate.{name}\n    options: {json.dumps(options)}\n"


def api_pages(reference: str) -> dict[str, str]:
    """The text of each page, by its file."""
    topics = topics_of(reference)
    shown = [resolve(name) for names in topics.values() for name in names]
    pages = {}
    for topic, names in topics.items():
        index = ", ".join(f"[`{name}`](#quorate.{name})" for name in names)
        entries = "\n".join(directive(name, shown) for name in names)
        pages[file_of(topic)] = f"# API: {topic}\n\nIn the package `quorate`: {index}.\n\n{entries}"
    return pages


def with_linked_tables(reference: str) -> str:
    """The reference, in whose opening tables each name links to its entry, and each topic to its page."""
    files = {name: file_of(topic) for topic, names in listed_names(reference).items() for name in names}

    def linked(names: str) -> str:
        return NAME.sub(lambda name: f"[{name[0]}]({files[name[1]]}#quorate.{name[1]})", names)

    def linked_row(row: re.Match[str]) -> str:
        return f"| [{row['topic']}]({file_of(row['topic'])}) | {linked(row['names'])} |"

    tables, heading, rest = reference.partition(AFTER_NAMES)
    tables = MAIN_CELL.sub(lambda cell: linked(cell[0]), tables)
    return TOPIC_ROW.sub(linked_row, tables) + heading + rest
