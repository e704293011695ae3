"""The verdict of `make compat`. These tests run neither a suite nor a server."""

import pytest

from tests.etcd.compat.report import Comparison
from tests.etcd.compat.suites import parse_go, parse_junit

PASSED = "--- PASS: TestA (0.01s)\n    --- SKIP: TestA/case (0.00s)\n"
FAILED = "--- FAIL: TestA (0.01s)\n    --- PASS: TestA/case (0.00s)\n"
OTHER = "--- PASS: TestB (0.01s)\n"
DIFFERS = ["TestA passed on etcd, but not on Kvorum"]


@pytest.mark.parametrize(
    ("etcd", "kvorum", "problems"),
    [
        (PASSED + "PASS", PASSED + "PASS", []),
        (FAILED + OTHER + "FAIL", FAILED + OTHER + "FAIL", []),
        (PASSED + "PASS", FAILED + "FAIL", DIFFERS),
        (PASSED + "PASS", "--- SKIP: TestA (0.00s)\nPASS", DIFFERS),
        (PASSED + "PASS", OTHER + "PASS", DIFFERS),
        ("PASS", "PASS", ["no test passed on etcd"]),
        (PASSED + "panic: boom", PASSED + "PASS", ["on etcd, the tests did not finish"]),
    ],
)
def test_kvorum_must_pass_what_a_complete_run_passes_on_etcd(etcd, kvorum, problems):
    assert Comparison("suite", parse_go(etcd), parse_go(kvorum)).problems() == problems


def go_run(parent, first, second):
    results = {"TestA": parent, "TestA/one": first, "TestA/two": second}
    lines = [f"{'    ' * name.count('/')}--- {word}: {name} (0s)" for name, word in results.items()]
    return parse_go("\n".join([*lines, parent]), subtests=True)


@pytest.mark.parametrize(
    ("kvorum", "excuses", "problems"),
    [
        ("FAIL FAIL PASS", ("TestA/o*",), []),
        ("FAIL FAIL FAIL", ("TestA/o*",), ["TestA/two passed on etcd, but not on Kvorum"]),
        ("FAIL PASS PASS", (), DIFFERS),
        (
            "PASS PASS PASS",
            ("Test*",),
            ["etcd-testing.md excuses Test*, but no such test failed on Kvorum"],
        ),
    ],
)
def test_an_excuse_covers_only_its_subtests_and_must_be_needed(kvorum, excuses, problems):
    runs = go_run("PASS", "PASS", "PASS"), go_run(*kvorum.split())
    assert Comparison("suite", *runs, excuses).problems() == problems


def test_errors_and_skips_in_a_junit_report_do_not_count_as_passes():
    tags = ("system-out", "failure", "error", "skipped")
    cases = "".join(f'<testcase classname="T" name="{tag}"><{tag}/></testcase>' for tag in tags)
    run = parse_junit(f"<testsuite>{cases}</testsuite>")
    assert run.summary() == "1 passed, 2 failed, 1 skipped"
