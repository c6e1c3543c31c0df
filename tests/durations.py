"""Records what each test costs, in `build/durations.tsv`. `python -m tests.durations [N]` prints the most expensive files.

A line has the seconds that have passed, the processor seconds, and the test. A child process counts for the test that reaps it.
"""

import os
import sys
import time
from collections import Counter
from pathlib import Path

import pytest

RECORD = Path(__file__).parent.parent / "build" / "durations.tsv"


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item):
    began_s, used_s = time.monotonic(), sum(os.times()[:4])
    try:
        return (yield)
    finally:
        RECORD.parent.mkdir(exist_ok=True)
        with RECORD.open("a") as record:
            record.write(
                f"{time.monotonic() - began_s:.2f}\t{sum(os.times()[:4]) - used_s:.2f}\t{item.nodeid}\n"
            )


def main(count=10):
    lines = (line.split("\t", 2) for line in RECORD.read_text().splitlines())
    latest = {test: (float(passed_s), float(used_s)) for passed_s, used_s, test in lines}
    passed, used, tests = Counter(), Counter(), Counter()
    for test, (passed_s, used_s) in latest.items():
        for name in ("all", test.partition("::")[0]):
            passed[name] += passed_s
            used[name] += used_s
            tests[name] += 1
    print("seconds  processor   tests")
    for name, passed_s in passed.most_common(count + 1):
        print(f"{passed_s:7.0f} {used[name]:10.0f} {tests[name]:7}  {name}")


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
