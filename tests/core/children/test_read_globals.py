"""The digests by which a node sees that a global has another value in a child process."""

from quorate.core.children.read_globals import ReadGlobals


def digests_of(source):
    exec(f"{source}\ndef job():\n    return digits", scope := {"__name__": "jobs"})  # noqa: S102
    return ReadGlobals(scope["job"]).digests()


def test_a_lazy_import_has_no_value_to_compare_until_it_is_used():
    assert digests_of("lazy from not_loaded_yet import digits") == {}
    assert digests_of("lazy from string import digits\nlen(digits)") == digests_of("digits = '0123456789'")


def test_the_values_of_a_frozendict_count():
    assert digests_of("digits = frozendict(a=1)") != digests_of("digits = frozendict(a=2)")
