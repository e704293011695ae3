"""Overrides settings with KVORUM_* environment variables."""

import difflib
import re
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from msgspec.structs import fields, replace

from .nodes import parse_nodes
from .settings import (
    DISTINCTIVE_SETTINGS,
    HIDDEN,
    SECTION_BY_SETTING,
    SECTIONS,
    Config,
    check_dependent_settings,
    check_not_internal,
    check_ports,
)
from .values import ConfigError, convert
lazy from . import strict_yaml

PREFIX = "KVORUM_"

VARIABLES: dict[str, tuple[str, str]] = {
    PREFIX + f"{section}_{setting}".lstrip("_").upper(): (section, setting)
    for setting, section in (
        dict.fromkeys(Config.__struct_fields__, "") | SECTION_BY_SETTING
    ).items()
    if setting not in SECTIONS
}
"""Maps each environment variable to its section ("" for the top level) and its setting."""

_SERVICE_LINK = re.compile(
    r"\w+_SERVICE_(HOST|PORT)\w*=|\w+_PORT_\d+_(TCP|UDP|SCTP)\w*=|\w+_PORT=(tcp|udp|sctp)://"
)
"""Matches the `NAME=value` pairs that Kubernetes sets for each service.

For a service named kvorum-etcd, one of them is even called KVORUM_ETCD_PORT.
"""


def setting_variables(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the variables in `environment` that override a setting. Empty ones do not.

    Raises:
        ConfigError: A variable looks like a misspelled setting.
    """
    variables = _own_variables(environment)
    for name in sorted(variables):
        section, _, setting = name.removeprefix(PREFIX).lower().partition("_")
        if section in SECTIONS:
            check_not_internal(name, setting)
    for name in sorted(variables.keys() - VARIABLES.keys()):
        setting = name.removeprefix(PREFIX).lower()
        if setting in DISTINCTIVE_SETTINGS:
            intended = f"{PREFIX}{SECTION_BY_SETTING[setting]}_{setting}".upper()
        else:
            intended = _similar_variable(name, 0.8)
        # The top-level names are too short to tell a typo from a name such as KVORUM_NODE.
        if intended and VARIABLES[intended][0]:
            raise ConfigError(f"unknown variable {name}: did you mean {intended}?")
    return {name: value for name, value in variables.items() if name in VARIABLES}


def variable_warnings(environment: Mapping[str, str]) -> list[str]:
    """Return a warning for each environment variable that looks like a misspelled setting."""
    warnings = []
    for name in sorted(_own_variables(environment).keys() - VARIABLES.keys()):
        section, _, setting = name.removeprefix(PREFIX).lower().partition("_")
        if intended := _similar_variable(name, 0.75):
            warnings.append(f"ignoring {name}, which is not a setting: did you mean {intended}?")
        elif section in SECTIONS and setting:
            warnings.append(f"ignoring {name}: the {section} section has no setting {setting}")
    return warnings


def _own_variables(environment: Mapping[str, str]) -> dict[str, str]:
    return {
        name: value
        for name, value in environment.items()
        if name.startswith(PREFIX) and value and not _SERVICE_LINK.match(f"{name}={value}")
    }


def _similar_variable(name: str, cutoff: float) -> str:
    names = [each.removeprefix(PREFIX) for each, (_, key) in VARIABLES.items() if key not in HIDDEN]
    similar = difflib.get_close_matches(name.removeprefix(PREFIX).upper(), names, 1, cutoff)
    return PREFIX + similar[0] if similar else ""


def override(config: Config, path: Path | None, variables: Mapping[str, str]) -> Config:
    """Apply variables to the settings from the file at `path`, and check that they fit together."""
    values = {name: _parse_variable(name, text) for name, text in variables.items()}

    def apply(without: str = "") -> Config:
        result = config
        for name in values.keys() - {without}:
            section, setting = VARIABLES[name]
            change = {setting: values[name]}
            if section:
                change = {section: replace(getattr(result, section), **change)}
            result = replace(result, **change)
        return result

    if conflict := _conflict(apply()):
        causes = [name for name in sorted(values) if _conflict(apply(without=name)) != conflict]
        raise ConfigError(f"{', '.join(causes) or path or ', '.join(values)}: {conflict}")
    return apply()


def _conflict(config: Config) -> str:
    try:
        check_dependent_settings(config)
        check_ports(config)
    except ConfigError as error:
        return str(error)
    return ""


def _parse_variable(name: str, text: str) -> object:
    section, setting = VARIABLES[name]
    annotation = {each.name: each.type for each in fields(SECTIONS.get(section, Config))}[setting]
    # A string needs no quotes, even if YAML would read it as a number or cut it off at a `#`.
    for value in (None, text) if text == "null" else (text,):
        with suppress(ConfigError):
            return convert(name, value, annotation)
    try:
        document = strict_yaml.parse(text)
    except (ValueError, RecursionError, ConfigError) as error:
        raise ConfigError(f"{name} is not valid YAML: {error}") from None
    if setting != "nodes":
        # YAML reads text that ends in a colon, such as `::`, as a mapping.
        is_text = document is None or text.endswith(":")
        return convert(name, text if is_text else document, annotation)
    try:
        return parse_nodes(document)
    except ConfigError as error:
        raise ConfigError(f"{name}: {error}") from None
