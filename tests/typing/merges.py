"""The types of a `Merge`. Type checkers read this file, and nothing runs it.

Each wrong use has a suppression, which both checkers report if they do not need it.
"""

# pyright: reportUnnecessaryTypeIgnoreComment=error

from dataclasses import dataclass
from typing import Annotated, assert_type

import quorate


@dataclass
class Shop:
    stock: Annotated[int, quorate.Merge.ADD] = 100


merge_shops = quorate.Merge(Shop, first=Shop())
merge_created = quorate.Merge(Shop, first=None)
merge_counts = quorate.Merge(Annotated[int, quorate.Merge.ADD], first=0)
merge_votes = quorate.Merge(dict[str, Annotated[int, quorate.Merge.ADD]], first={})


def merges(shop: Shop, parked: quorate.Parked[Shop], count: quorate.Parked[int]) -> None:
    assert_type(merge_shops(shop, parked), Shop)
    assert_type(merge_created(shop, parked), Shop)
    assert_type(merge_counts(1, count), int)
    assert_type(merge_votes, quorate.Merge[dict[str, int]])
    merge_shops(shop, count)  # type: ignore[arg-type]
    merge_shops(shop, parked.state)  # type: ignore[arg-type]
    quorate.Merge(Shop)  # type: ignore[call-arg]
