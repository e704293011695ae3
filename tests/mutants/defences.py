"""Mutants in the defences against abusive clients."""

from tests.mutants.mutant import mutants_in

PAUSE_TESTS = "tests/kv/region/test_pauses.py::"
LONG_WRITE_TESTS = "tests/kv/server/test_long_writes.py::"
LOGIN_TESTS = "tests/kv/server/test_admission.py::"

in_pauses = mutants_in("kv/region/pauses.py")
in_logins = mutants_in("kv/server/logins.py")
in_admission = mutants_in("kv/server/admission.py")

MUTANTS = (
    in_pauses(
        "pause-covers-every-session",
        "liveness",
        " and self.session in (None, session)",
        "",
        "One process's range delete pauses its whole application.",
        f"{LONG_WRITE_TESTS}test_a_long_write_pauses_only_its_session",
    ),
    in_pauses(
        "pause-never-spreads",
        "liveness",
        "session if session == earlier.session else None",
        "session",
        "A client that uses a new session for each long write is never paused.",
        f"{LONG_WRITE_TESTS}"
        "test_others_keep_half_of_the_time_beside_a_new_session_for_each_long_write",
    ),
    in_pauses(
        "entry-outlasts-a-pause",
        "liveness",
        "each.until_ms > began_ms",
        "each.until_ms > now_ms",
        "A client avoids its pauses by making each long write outlast the previous pause.",
        f"{PAUSE_TESTS}test_an_entry_that_begins_during_a_pause_extends_it",
    ),
    in_logins(
        "repeated-password-is-a-guess",
        "liveness",
        "if not self._counted_guesses.is_exhausted(guess, now_ms):",
        "if True:",
        "Processes with an outdated password keep out those with the new one.",
        f"{LOGIN_TESTS}test_a_repeated_wrong_password_counts_once_in_each_second",
    ),
    in_logins(
        "guess-counts-for-one-user",
        "authentication",
        "digest_of(name) + digest_of(secret)",
        "digest_of(secret)",
        "An attacker avoids the throttle by first trying each guess under another name.",
        f"{LOGIN_TESTS}test_a_wrong_password_counts_against_each_user_for_whom_it_is_tried",
    ),
    in_admission(
        "admitted-read-is-a-slow-frame",
        "liveness",
        "self.valid_requests += 1\n        if isinstance(request, ReadRequest):",
        "if isinstance(request, ReadRequest):",
        "A client that keeps reading many keys at once is disconnected.",
        "tests/actors/test_kvserver.py::"
        "test_a_large_read_counts_against_its_connection_unless_it_is_admitted",
    ),
)
