"""Reads etcd's flags, ETCD_* variables and config file, and decides which can be ignored."""

import difflib
import re
from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path

import yaml

from ....config import ConfigError

Flags = dict[str, str]
"""Maps the name of each flag, without dashes, to its value."""

TLS = {
    *("cert-file", "key-file", "trusted-ca-file", "client-cert-auth", "auto-tls"),
    *("tls-min-version", "tls-max-version", "client-crl-file", "cipher-suites"),
}

_ONE_MEMBER = "the data would not be replicated; use `kvorum init` for a cluster"

REFUSED = {
    "client-cert-allowed-hostname": ("", "every certificate from the trusted CA would be accepted"),
    "host-whitelist": (r"\*", "other host names would be accepted"),
    "bcrypt-cost": (r"\d|10", "passwords would not be hashed at that cost"),
    "wal-dir": ("", "the log would be written to --data-dir"),
    "force-new-cluster": ("false|0", "nothing would be recovered; use `kvorum recover`"),
    "proxy": ("off", "writes would not reach the cluster; use `kvorum etcd gateway`"),
    "discovery": ("", _ONE_MEMBER),
    "discovery-srv": ("", _ONE_MEMBER),
    "discovery-token": ("", _ONE_MEMBER),
    "discovery-endpoints": ("", _ONE_MEMBER),
}
"""Flags that are unsafe to ignore: a pattern of their harmless values, and what would go wrong."""

IGNORED_BOOLEANS = {
    *("debug", "enable-distributed-tracing", "enable-grpc-gateway", "enable-log-rotation"),
    *("enable-pprof", "enable-v2", "initial-election-tick-advance", "memory-mlock", "pre-vote"),
    *("socket-reuse-address", "socket-reuse-port", "strict-reconfig-check", "unsafe-no-fsync"),
}

IGNORED = IGNORED_BOOLEANS | {
    *("bootstrap-defrag-threshold-megabytes", "client-cert-file", "client-key-file", "cors"),
    *("compact-hash-check-time", "corrupt-check-time", "downgrade-check-time", "election-timeout"),
    *("feature-gates", "heartbeat-interval", "initial-cluster-token", "logger", "max-learners"),
    *("max-concurrent-streams", "max-snapshots", "max-wals", "metrics", "v2-deprecation"),
    "self-signed-cert-validity",
}

IGNORED_PREFIXES = (
    *("backend-", "compaction-", "discovery-", "distributed-tracing-", "experimental-"),
    *("grpc-keepalive-", "log-", "proxy-", "raft-", "snapshot-", "warning-"),
    "peer-",  # nothing listens at the peer URLs, so there is nothing to protect
)

BOOLEANS = IGNORED_BOOLEANS | {"client-cert-auth", "auto-tls", "force-new-cluster"}


def read_flags(
    args: Sequence[str],
    environment: Mapping[str, str],
    supported: Collection[str],
    warn: Callable[[str], None],
) -> Flags:
    """Return the non-empty values of the supported flags, and warn about the others.

    Raises:
        ConfigError: A flag is unknown, conflicts with its variable, or is unsafe to ignore.
    """
    flags = _parse_arguments(args, supported)
    _add_variables(flags, environment, supported, warn)
    if file := flags.pop("config-file", ""):
        replaced, flags = flags, _read_file(Path(file))
        for name, value in sorted(replaced.items() - flags.items()):
            if value and (name in TLS or name in REFUSED or name.startswith("auth-token")):
                raise ConfigError(f"--config-file replaces all other flags: move --{name} into it")
            warn(f"ignoring --{name}, because --config-file replaces all other flags")
    flags = {name: value for name, value in flags.items() if value}
    for name in sorted(flags.keys() - supported):
        if name in REFUSED and not re.fullmatch(REFUSED[name][0], flags[name], re.IGNORECASE):
            raise ConfigError(
                f"--{name} is not supported, and cannot be ignored: {REFUSED[name][1]}"
            )
        warn(f"ignoring --{name}, which has no effect in Kvorum")
        del flags[name]
    return flags


def _is_known(name: str, supported: Collection[str]) -> bool:
    return name in {*supported, *REFUSED, *IGNORED} or name.startswith(IGNORED_PREFIXES)


def _parse_arguments(args: Sequence[str], supported: Collection[str]) -> Flags:
    """Parse flags as Go does: with one or two dashes, and a boolean's value only after `=`."""
    flags, remaining = {}, list(args)
    while remaining:
        argument = remaining.pop(0)
        match = re.fullmatch(r"--?(\w[^=]*)(?:=(.*))?", argument, re.DOTALL)
        if not match:
            raise ConfigError(f"{argument!r} is not a flag: write values as --flag=value")
        name, value = match.groups()
        if not _is_known(name, supported):  # it may be a misspelled security flag
            similar = difflib.get_close_matches(name, [*supported, *REFUSED, *IGNORED], 1)
            advice = f"did you mean --{similar[0]}?" if similar else "see --help"
            raise ConfigError(f"unknown flag --{name}: {advice}")
        if value is None:
            # A flag never takes the next flag as its value, which would silently disable that one.
            if name not in BOOLEANS and remaining and not re.match(r"--?[a-z]", remaining[0]):
                value = remaining.pop(0)
            elif name in BOOLEANS or name not in supported:
                value = "true"
        if value is None or (name in BOOLEANS and not value):
            raise ConfigError(f"--{name} needs a value")
        flags[name] = value
    return flags


def _add_variables(
    flags: Flags,
    environment: Mapping[str, str],
    supported: Collection[str],
    warn: Callable[[str], None],
) -> None:
    for variable, value in sorted(environment.items()):
        if variable.startswith("ETCD_") and value:
            name = variable.removeprefix("ETCD_").lower().replace("_", "-")
            if not _is_known(name, supported):
                warn(f"ignoring {variable}, which is not a setting of etcd")
            elif flags.setdefault(name, value) != value:
                raise ConfigError(f"{variable} conflicts with --{name}: remove one of them")


def _read_file(file: Path) -> Flags:
    try:
        document = yaml.load(file.read_bytes(), yaml.BaseLoader)  # noqa: S506 - builds only strings
    except yaml.YAMLError as error:
        raise ConfigError(f"{file} is not valid YAML: {' '.join(str(error).split())}") from None
    flags = _section(str(file), document)
    for section in ("client-transport-security", "discovery-config"):
        if flags.pop(section, ""):
            for name, value in _section(section, document[section]).items():
                if value and not _is_known(name, TLS):
                    raise ConfigError(f"{section}.{name} is not supported, and cannot be ignored")
                flags[name] = value
    return flags


def _section(name: str, document: object) -> Flags:
    if not isinstance(document, dict | None):
        raise ConfigError(f"{name} must be a mapping of `key: value` lines")
    return {
        key: ",".join(map(str, value)) if isinstance(value, list) else str(value)
        for key, value in (document or {}).items()
        if value not in ("null", "~")
    }
