"""A plugin under which every reference count reads "still held": `python -m pytest -p tests.quorate.durable.models.all_held ...`."""

import sys

import pytest

# They assert that work is saved, which is all that a reference count may do.
SAVINGS = [
    "test_a_scan_leaves_few_rows_for_the_commit_to_compare",
    "test_the_check_before_a_call_lets_go_of_the_rows_that_were_read",
    "test_a_row_stays_while_its_extra_fields_are_kept",
    "test_a_message_loads_and_writes_only_the_rows_that_it_touches",
    "test_a_dict_that_was_assigned_to_two_tables_is_let_go",
    "test_a_loop_over_the_keys_of_an_assigned_mapping_keeps_no_rows",
    "test_a_loop_of_blocks_compares_few_rows_and_can_be_undone",
    "test_no_turn_handles_all_rows",
    "test_no_turn_undoes_all_rows",
    "test_no_turn_takes_all_rows_of_an_assigned_dict",
    "test_no_turn_takes_all_rows_of_an_assigned_state",
]


@pytest.fixture(autouse=True)
def all_held(request, monkeypatch):
    if request.node.originalname in SAVINGS:
        pytest.skip("it needs true reference counts")
    monkeypatch.setattr(sys, "getrefcount", lambda _: sys.maxsize)
