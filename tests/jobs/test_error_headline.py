"""The one line that the page and the commands show for a stored error."""

import pytest

from kvorum.jobs.error_text import describe_error, describe_failure, error_headline
from kvorum.jobs.runners.calls import Failure
from kvorum.jobs.runners.stacks import Frame

MANY_LINES = "\n".join(f"row {number} is größer" for number in range(500))


def raised(error, *, cause=None, context=None, note=None, depth=0):
    """Give an exception a traceback, with `depth` additional frames."""

    def ping(remaining):
        if not remaining:
            raise error
        pong(remaining - 1)

    def pong(remaining):  # Python would abbreviate the frames of a direct recursion
        ping(remaining)

    with pytest.raises(type(error)):
        ping(depth // 2)
    error.__context__ = context
    if cause:
        error.__cause__ = cause
    if note:
        error.add_note(note)
    return error


def group(members=1, **options: object):
    errors = [raised(KeyError(number), cause=raised(OSError())) for number in range(members)]
    return raised(ExceptionGroup("batch", errors), **options)


def bad(rest="", **options: object):
    return raised(ValueError(f"bad{rest}"), **options)


@pytest.mark.parametrize("describe", [describe_failure, describe_error])
@pytest.mark.parametrize(
    ("error", "headline"),
    [
        (bad("\nOSError: quoted"), "ValueError: bad"),
        (bad("\n" + describe_failure(raised(OSError()))), "ValueError: bad"),
        (bad(note="Hint: retry"), "ValueError: bad"),
        (bad(cause=raised(OSError(), context=group())), "ValueError: bad"),
        (bad(context=raised(OSError())), "ValueError: bad"),
        (raised(TimeoutError()), "TimeoutError"),
        (group(cause=bad(), note="note"), "ExceptionGroup: batch (1 sub-exception)"),
        (ExceptionGroup("unraised", [bad()]), "ExceptionGroup: unraised (1 sub-exception)"),
        (raised(SyntaxError("oops", ("a.py", 1, 3, "1 +* 2"))), "SyntaxError: oops"),
        ("no such user\nsee the log", "no such user"),
        (raised(RuntimeError("\n  no such table\n")), "RuntimeError: no such table"),
        ("    +" + "-" * 36, "(the exception is not in the stored text)"),
        ("", ""),
    ],
)
def test_the_headline_is_the_exceptions_type_and_first_line(describe, error, headline):
    assert error_headline(describe(error)) == headline


@pytest.mark.parametrize(
    ("error", "headline"),
    [
        (bad(f"\n{MANY_LINES}"), "ValueError: bad"),
        (bad("\n" + "x" * 5_000), "ValueError: bad"),
        (bad(cause=raised(OSError(), depth=100)), "ValueError: bad"),
        (bad(cause=raised(OSError(MANY_LINES)), depth=100), "ValueError: bad"),
        (group(50), "ExceptionGroup: batch (50 sub-exceptions)"),
        (group(depth=100), "ExceptionGroup: batch (1 sub-exception)"),
        (bad(f"\n{MANY_LINES}", depth=100), "(the exception is not in the stored text)"),
        (MANY_LINES, "row 0 is größer"),
    ],
    ids=lambda value: str(value)[:20],
)
def test_a_shortened_error_has_its_own_headline_or_admits_to_having_none(error, headline):
    text = describe_failure(error)
    assert " ... " in text
    assert error_headline(text) == headline


def test_the_headline_of_an_overdue_call_is_the_reason_and_not_its_stack():
    failure = Failure.overdue(3, [Frame("app.py", 7, "send")])
    assert error_headline(failure.details) == "it exceeded its time limit of 3 s"
