"""The edits from which `python -m tests.mutants.sample` draws."""

from tests.mutants.edits import draw, edits_of

SOURCE = """\
LARGE = 1 < 2
def act(a, b):
    assert a < b
    local = a
    if a < b and local:
        print(
            a
        )
    return "é", True
"""


def test_each_edit_changes_one_place_in_a_function(tmp_path):
    file = tmp_path / "module.py"
    file.write_text(SOURCE)
    assert [edit.applied_to(SOURCE) for edit in edits_of(file)] == [
        SOURCE.replace("a < b and local", "(not (a < b and local))"),
        SOURCE.replace("a < b and local", "(a < b or local)"),
        SOURCE.replace("a < b and", "(a <= b) and"),
        SOURCE.replace("print(\n            a\n        )", "pass"),
        SOURCE.replace("True", "(False)"),
    ]


def test_a_sample_depends_on_the_seed_and_not_on_the_order_of_the_files(tmp_path):
    files = [tmp_path / "a.py", tmp_path / "b.py"]
    for file in files:
        file.write_text(SOURCE)
    drawn = list(map(str, draw(files, 4, seed=1)))
    assert len(set(drawn)) == 4
    assert list(map(str, draw(reversed(files), 4, seed=1))) == drawn
    assert list(map(str, draw(files, 4, seed=2))) != drawn
