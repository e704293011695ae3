"""`clerk lease`: the verbs that are more than one operation."""

import argparse
import time

from ...client.clerk import Clerk
from ...client.lease import RENEWALS_PER_TTL
from ...kv.client.op import leases, time_to_live
from .operations import FAILURES, ShownResult, add_arguments, given_to, show
from .output import DONE, as_json, encode_json, say


def add_keep_alive(parser: argparse.ArgumentParser) -> None:
    """Its arguments."""
    add_arguments(parser.add_argument, time_to_live, {"consistency"})
    parser.add_argument("--once", action="store_true", help="renew it, and end")
    parser.set_defaults(run=keep_alive)


def add_ttl(parser: argparse.ArgumentParser) -> None:
    """Its arguments."""
    add_arguments(parser.add_argument, time_to_live)
    parser.add_argument("--keys", action="store_true", help="also the keys that end with it")
    parser.set_defaults(run=ttl)


def add_leases(parser: argparse.ArgumentParser) -> None:
    """Its arguments."""
    add_arguments(parser.add_argument, leases, {"after"})
    parser.set_defaults(run=list_leases)


def keep_alive(clerk: Clerk, arguments: argparse.Namespace) -> int:
    """Renew a lease three times in each of its times to live, until it has ended."""
    lease = arguments.lease
    found = clerk.time_to_live(lease)
    while found is not None:
        (is_alive,) = clerk.keep_alive(lease, timeout=max(found.ttl, arguments.timeout))
        if not is_alive:
            break
        facts = {"lease": lease, "ttl": found.ttl}
        say(encode_json(facts) if arguments.json else f"lease {lease} has {found.ttl:g} s again")
        if arguments.once:
            return DONE
        time.sleep(found.ttl / RENEWALS_PER_TTL)
    return show(_ended(lease), arguments)


def ttl(clerk: Clerk, arguments: argparse.Namespace) -> int:
    """Print how much time a lease has left."""
    lease = arguments.lease
    found = clerk.time_to_live(**given_to(time_to_live, arguments))
    if found is None:
        return show(_ended(lease), arguments)
    facts = {"lease": lease, "ttl": found.ttl, "left": found.remaining}
    lines = [b"%.1f of %g s left" % (found.remaining, found.ttl)]
    if arguments.keys:
        facts["keys"] = [as_json("key", key) for key in found.keys]
        lines += found.keys
    return show(ShownResult(facts, b"\n".join([*lines, b""])), arguments)


def list_leases(clerk: Clerk, arguments: argparse.Namespace) -> int:
    """Print the numbers of all leases."""
    after = 0
    while some := clerk.call(leases(after, **given_to(leases, arguments))):
        for lease in some:
            say(encode_json({"lease": lease}) if arguments.json else str(lease))
        after = some[-1]
    return DONE


def _ended(lease: int) -> ShownResult:
    sentence, code = FAILURES["revoke"]
    return ShownResult({"lease": lease, "ok": False}, b"", f"lease {lease} {sentence}", code)
