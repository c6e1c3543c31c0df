"""Linearizability: whether the replies that clients got could all come from one object, in a single order.

`check_linearizable` judges a history by a model. `parse_history` reads a history from text in any of the common formats,
and `check_strictly` judges one that comes from a file.
"""

from .check import MAX_STATES, MAX_STEPS, Ignored, LinearResult, check_linearizable
from .explain import explain
from .files import parse_history
from .models import ABSENT, Effect, Model, Refusal, Rules
from .operations import MODEL_NAMES, Operation, find_model, partition
from .search import Search
from .sequential import sequential_model
from .strict import check_strictly

__all__ = [
    "ABSENT",
    "MAX_STATES",
    "MAX_STEPS",
    "MODEL_NAMES",
    "Effect",
    "Ignored",
    "LinearResult",
    "Model",
    "Operation",
    "Refusal",
    "Rules",
    "Search",
    "check_linearizable",
    "check_strictly",
    "explain",
    "find_model",
    "parse_history",
    "partition",
    "sequential_model",
]
