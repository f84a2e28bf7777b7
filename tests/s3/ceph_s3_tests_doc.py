"""Writes docs/reference/s3-tests.md from a run's results and the recorded reasons for failures.

    python3 tests/s3/ceph_s3_tests.py PATH/TO/s3-tests -p ceph_s3_tests_dialect
    cp target/ceph-s3-tests/table.tsv tests/s3/ceph_s3_tests.tsv
    python3 tests/s3/ceph_s3_tests.py PATH/TO/s3-tests --lifecycle --jobs 6
    cp target/ceph-s3-tests/table.tsv tests/s3/ceph_s3_tests.lifecycle.tsv
    python3 tests/s3/ceph_s3_tests_doc.py [--check]

`ceph_s3_tests.reasons.tsv` has a line for each test that does not pass, or for many tests with the pattern of their names,
or the name of their file, between slashes. Exit code 1 if a test fails without a recorded reason, if a passing test still has one, or, with
`--check`, if the page is out of date.
"""
import collections
import re
import sys
from pathlib import Path

HERE = Path(__file__).resolve().parent
PAGE = HERE.parents[1] / "docs/reference/s3-tests.md"
WIDTH = 124

HEAD = """# ceph/s3-tests

This page lists Cairn's results in Ceph's S3 test suite and the reason for each failure. `tests/s3/ceph_s3_tests.py` runs the
suite against new `cairn dev` servers, with ordinary users and no per-test workarounds; its header explains the usage, and
`--compare` lists regressions. Statements about AWS come from its documentation, or from responses that other projects have
recorded.

`tests/s3/ceph_s3_tests_doc.py` generates this page from the `ceph_s3_tests*.tsv` files beside it.
"""

# Update this note together with the results table.
NOTE = """
The results are for commit `8f0ae7b` of the suite. They are from a run on 26 December 2026, with the changes that runs found on
27 December and 1 January; `test_s3select.py` is missing, because S3 Select is not implemented. Those of `test_sts.py` are with `-p ceph_s3_tests_dialect`, which hides the account id in
role ARNs and adds the missing audience to providers; without it, nearly every test in that file stops at one of these two.
The lifecycle tests were run separately on 27 December, with `--lifecycle`: a day of ten seconds, and three storage classes.
Two of them often need several attempts, because a quiet server's log time advances only every twelve seconds.
"""


def read(name, columns):
    """The rows of a table, without its header."""
    lines = (HERE / name).read_text().splitlines()[1:]
    return [tuple((line.split("\t") + [""] * columns)[:columns]) for line in lines if line]


class Reasons:
    """Why tests do not pass: by name, or by patterns, where the first match wins."""

    def __init__(self):
        self.exact, self.patterns, self.used = {}, [], set()
        for name, group, why in read("ceph_s3_tests.reasons.tsv", 3):
            if name.startswith("/"):
                self.patterns.append((re.compile(name.strip("/")), group, why))
            else:
                self.exact[name] = (group, why)

    def of(self, file, name):
        """The group and the reason of a test; None if no reason is recorded."""
        if name in self.exact:
            self.used.add(name)
            return self.exact[name]
        return next(((group, why) for pattern, group, why in self.patterns if pattern.search(name) or pattern.fullmatch(file)), None)


def wrapped(names):
    """Wraps test names into lines."""
    lines, line = [], ""
    for name in names:
        word = f"`{name.removeprefix('test_')}`"
        if line and len(line) + len(word) + 3 > WIDTH:
            lines.append(line + ",")
            line = word
        else:
            line = f"{line}, {word}" if line else word
    return [*lines, line]


def counted(results):
    """A summary of one file's results."""
    kinds = [result for _, result in results]
    passed, skipped = kinds.count("passed"), kinds.count("skipped")
    return f"**{passed} of {len(kinds)} pass**, {skipped} are skipped by the suite itself, {len(kinds) - passed - skipped} do not pass"


def page():
    """Returns the page and a list of problems with the reasons."""
    files, reasons, groups, single, problems = {}, Reasons(), {}, [], []
    tables = {"ceph_s3_tests.tsv": "", "ceph_s3_tests.lifecycle.tsv": ", lifecycle"}
    skips = collections.Counter()
    for test, result, message, suffix in [(*row, suffix) for table, suffix in tables.items() for row in read(table, 3)]:
        file, name = test.split("::", 1)
        files.setdefault(f"`{file}.py`{suffix}", []).append((name, result))
        if result == "skipped":
            skips[message] += 1
        if result in ("passed", "skipped"):
            continue
        found = reasons.of(file, name)
        if found is None:
            problems.append(f"no reason is recorded for {test}")
            continue
        group, why = found
        if group:
            groups.setdefault((group, why), []).append(name)
        else:
            single.append((name, why))
    problems += [f"{name} has a reason and passes" for name in reasons.exact if name not in reasons.used]
    lines = [HEAD + NOTE, *(f"- {file}: {counted(results)}." for file, results in files.items()), ""]
    lines += ["| Reason | Tests | |", "|---|---|---|"]
    lines += [f"| {group} | {len(names)} | {why} |" for (group, why), names in groups.items()]
    lines += [f"| Single tests | {len(single)} | below |", "", "| The suite's reason for skipping | Tests |", "|---|---|"]
    lines += [f"| {message} | {count} |" for message, count in skips.most_common()]
    lines += ["", "## Single tests", "", "| Test | Why |", "|---|---|"]
    lines += [f"| `{name}` | {why} |" for name, why in single]
    for (group, why), names in groups.items():
        lines += ["", f"## {group}", "", f"{why[0].upper()}{why[1:]}.", "", *wrapped(names)]
    return "\n".join(lines) + "\n", problems


def main():
    text, problems = page()
    if sys.argv[1:] == ["--check"]:
        if PAGE.read_text() != text:
            problems.append(f"{PAGE.name} is out of date; regenerate it with {Path(__file__).name}")
    else:
        PAGE.write_text(text)
    print("\n".join(problems or ["all checks passed"]))
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
