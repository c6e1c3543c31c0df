"""Measures the tests by bugs that nobody chose: `python -m tests.mutants.sample --seed N FOLDER... [--tests PATH...]`.

Whoever writes a list of mutants thinks of the same cases as in the tests. This draws them at random instead, and lists them.
With `--tests`, it runs the quick tests of those paths against each one, in a copy. A survivor needs a test if a user could notice it.
"""

import argparse
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

from .edits import Edit, draw
from .mutant import ROOT
from .trial import Trial


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.mutants.sample", description=__doc__)
    parser.add_argument("folders", nargs="+", type=Path, help="of the library, such as registry/names")
    parser.add_argument("--seed", type=int, required=True)
    parser.add_argument("--count", type=int, default=30)
    parser.add_argument("--tests", nargs="+", help="files or folders of tests, from the root")
    options = parser.parse_args(arguments)
    files: list[Path] = []
    for folder in options.folders:
        found = list(folder.rglob("*.py"))
        if not found:
            parser.error(f"{folder} is not a folder with Python files")
        files += found
    edits = draw(files, options.count, options.seed)
    if options.tests is None:
        print(*edits, sep="\n")
        return 0
    with tempfile.TemporaryDirectory(prefix="quorate-mutants-") as directory:
        return _judge(edits, ["-m", "not long", *options.tests], Path(directory))


def _judge(edits: list[Edit], tests: list[str], copy: Path) -> int:
    trial = Trial(copy)
    failed = trial.first_failure(tests)
    if failed is not None:
        print(f"the tests fail without any mutant: {failed}")
        return 1
    survivors = 0
    for edit in edits:
        path = copy / edit.file.resolve().relative_to(ROOT)
        original = path.read_text()
        path.write_text(edit.applied_to(original))
        caught = trial.first_failure(tests)
        path.write_text(original)
        survivors += caught is None
        print(f"{edit}\n    {caught or 'SURVIVED'}", flush=True)
    print(f"{len(edits) - survivors} of {len(edits)} mutants caught")
    return 1 if survivors else 0


if __name__ == "__main__":
    sys.exit(main())
