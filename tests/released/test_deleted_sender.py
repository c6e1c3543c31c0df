"""A deletion appends fields to the rows of an outbox. This code keeps their format."""

from quorate.durable.outbox.rows import Row, after_deletion, decode_row, encode, row_part

ROW = Row(b"s", 1, b"p", b"e", "mail", b"", 0.0)
STORED = bytes.fromhex("9d01c4017301c40170c40165a46d61696cc400cb000000000000000000c0c0c2c3")
RETRIED = bytes.fromhex("9e01c4017301c40170c40165a46d61696cc400cb000000000000000000c0c0c2c2a16b")


def test_the_row_keeps_its_format():
    assert after_deletion(row_part(1), encode(ROW)) == STORED
    assert decode_row(STORED) == ROW._replace(sender_deleted=True)
    assert encode(ROW._replace(first_key="k")) == RETRIED
    assert decode_row(RETRIED).first_key == "k"
