"""Large bytes are sent apart from their message, without a copy."""

from collections.abc import Callable
from typing import Any

import pytest

from quorate.core import Code, DecodeError, EncodeError, TooLarge
from quorate.core.values.attachments import ATTACHED_BYTES

from .samples import Blob, Box, Model, Pair, Refused, Struct, codec, forged

LARGE = bytes(ATTACHED_BYTES)
Place = Callable[[Any], Any]


@pytest.mark.parametrize(
    ("put", "take"),
    [
        (lambda data: data, lambda value: value),
        (lambda data: [1, data], lambda value: value[1]),
        (lambda data: {"a": [data]}, lambda value: value["a"][0]),
        (lambda data: (1, (data,)), lambda value: value[1][0]),
        *(
            (lambda data, kind=kind: kind(content=data), lambda box: box.content)
            for kind in (Box, Pair, Struct, Model)
        ),
        (Blob, lambda blob: blob.data),
        (lambda data: [Box({"a": (Blob(data),)})], lambda value: value[0].content["a"][0].data),
    ],
)
def test_large_bytes_are_not_copied(put: Place, take: Place) -> None:
    one, value = codec(), put(LARGE)
    attachments: list[bytes] = []
    data = one.encode_attached([7, value], attachments)
    assert len(data) < 200
    assert len(attachments) == 1 and attachments[0] is LARGE
    assert take(value) is LARGE  # the sender's value is unchanged
    assert take(one.decode_attached(data, attachments)[1]) is LARGE
    assert len(one.encode(value)) > len(LARGE)


@pytest.mark.parametrize("wrap", [lambda deep: deep, lambda deep: (deep,), Box, Refused])
def test_deep_bytes_are_found_if_the_value_would_be_too_large_otherwise(wrap: Place) -> None:
    other = b"x" * ATTACHED_BYTES
    value = [(other,), wrap([0] * 100 + [[[[[[LARGE]]]]]])]
    one = codec(limit_bytes=ATTACHED_BYTES)
    attachments: list[bytes] = []
    data = one.encode_attached(value, attachments)
    assert sorted(map(id, attachments)) == sorted([id(other), id(LARGE)])
    assert repr(one.decode_attached(data, attachments)) == repr(value)
    with pytest.raises(TooLarge):
        one.encode_attached(["x" * ATTACHED_BYTES], [])


def test_bytes_that_can_change_are_copied_and_small_ones_stay_in_the_message() -> None:
    buffer = bytearray(LARGE)
    attachments: list[bytes] = []
    codec().encode_attached([buffer, LARGE[1:], {(LARGE,)}], attachments)
    buffer[0] = 1
    assert attachments == [LARGE]


def test_an_error_names_its_part_and_leaves_the_codec_usable() -> None:
    one = codec()
    with pytest.raises(EncodeError) as caught:
        one.encode_attached([LARGE, Box((LARGE, len))], [])
    assert caught.value.path == "message[1].content[1]"
    assert one.decode(one.encode((LARGE,))) == (LARGE,)


@pytest.mark.parametrize("number", [1, -1, "0"])
def test_a_reference_to_a_missing_attachment_is_refused(number: object) -> None:
    with pytest.raises(DecodeError, match="attachment"):
        codec().decode_attached(forged(Code.ATTACHMENT, number), [LARGE])
