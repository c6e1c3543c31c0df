"""Deliberate bugs in the engine that has its log in a database."""

from .mutant import Group, Mutant

LOST_OWNER = "test_store.py::test_an_owner_in_the_lost_end_stops_before_the_next_begins_with_a_higher_fence"
SLOW_READS = "test_beats.py::test_the_time_of_slow_reads_does_not_count"

MUTANTS = (
    Mutant(
        "an era opened without the wait", "eras.py", "self._seen_at + lifetime_s", "self._seen_at", LOST_OWNER
    ),
    Mutant(
        "an era that raises no revision", "log_copy.py", "max(floor, row.era, ", "max(floor, ", LOST_OWNER
    ),
    Mutant(
        "a restore in place without a new era",
        "eras.py",
        " or view.era <= lost_revision",
        "",
        "test_store.py::test_a_restore_in_place_begins_an_era",
    ),
    Mutant(
        "a beat dated at the beginning of its read", "beats.py", "else ended_at", "else began_at", SLOW_READS
    ),
    Mutant(
        "an expiry dated at the end of its read", "beats.py", "if began_at >=", "if ended_at >=", SLOW_READS
    ),
    Mutant(
        "a write in doubt called undone",
        "store.py",
        "if not problem.in_doubt:",
        "if problem:",
        "test_store.py::test_errors_name_the_problem_and_say_whether_anything_happened",
    ),
    Mutant(
        "a read without a session or a write",
        "store.py",
        " or (readers and not self.session.valid())",
        "",
        "test_store.py::test_a_server_that_confirms_no_write_serves_no_read_after_the_lease",
    ),
    Mutant(
        "fences that go back with a file",
        "store.py",
        "self._follower.clock_us if begins else 0",
        "0",
        "test_sqlite.py::test_fences_grow_after_the_file_is_overwritten_with_its_backup",
    ),
    Mutant(
        "a lock that a forked child keeps",
        "../../lock_files.py",
        "        FORK_GUARD.add(descriptor)\n",
        "",
        "test_sqlite.py::test_the_lock_proves_a_death_also_while_a_forked_child_lives",
    ),
    Mutant(
        "a write-ahead log that another process may delete",
        "sqlite_hold.py",
        "fcntl.F_RDLCK",
        "fcntl.F_UNLCK",
        "test_sqlite.py::test_the_store_survives_that_its_own_process_reads_the_file",
    ),
)

SQL = Group("sql", "consensus/engines/sql", "tests/consensus/engines/sql", (), MUTANTS, only_first=True)
