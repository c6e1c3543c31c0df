"""What the caller learns about a value that cannot be stored."""

import pytest

from quorate import RemoteError
from quorate.core import Codec
from quorate.core.distribution.call_results import decode_result, encode_error
from tests.quorate.durable.transactions.support import Typed, on_bench


@pytest.mark.parametrize(
    "value", [object, int, lambda: "x" * 2**25], ids=["no data", "wrong type", "too large"]
)
@on_bench(Typed)
async def test_a_refused_value_has_the_outcome_of_any_undone_message(bench, value):
    await bench.do(lambda self: self.state.tags.append("a"))
    with pytest.raises(RemoteError, match=r"self\.state\.tags") as raised:
        await bench.do(lambda self: self.state.tags.append(value()))
    _, on_another_node = decode_result(Codec(), *encode_error(Codec(), raised.value))
    assert raised.value.outcome == on_another_node.outcome == "yes"
    assert (await bench.stored())["tags"] == ["a"]
