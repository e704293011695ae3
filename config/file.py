"""Finds and parses config.yaml."""

import re
import sys
from collections.abc import Collection, Mapping
from functools import cache
from pathlib import Path
from typing import Any, TextIO

from msgspec import Struct
from msgspec.structs import asdict, fields, replace

from .nodes import parse_nodes
from .paths import CONFIG_FILE
from .settings import (
    DISTINCTIVE_SETTINGS,
    HIDDEN,
    SECTION_BY_SETTING,
    SECTIONS,
    Config,
    check_not_internal,
)
from .values import ConfigError, convert, invalid, suggest
lazy from . import strict_yaml  # most clients read no settings, and PyYAML is slow to import


def find_config() -> Path | None:
    """Return the path ./config.yaml, or None if it is missing or belongs to another program.

    An invalid file still counts as Kvorum's if it uses one of Kvorum's distinctive keys, so that a
    typo is reported instead of silently selecting the default cluster.
    """
    try:
        text = CONFIG_FILE.read_text(encoding="utf-8", errors="replace")
    except OSError:
        return None
    try:
        read_file(CONFIG_FILE)
    except ConfigError:
        distinctive = DISTINCTIVE_SETTINGS - {"listen_address"}
        if not {"data_directory", "peer_port", *distinctive} & set(re.findall(r"(\w+):", text)):
            return None
    return CONFIG_FILE


def read_file(path: Path) -> Config:
    try:
        text = _read_once(sys.stdin) if path == Path("-") else path.read_text(encoding="utf-8")
        return _parse(text, path.parent)
    except OSError as error:
        raise ConfigError(f"{path} cannot be read: {error.strerror}") from None
    except UnicodeDecodeError:
        raise ConfigError(f"{path} is not UTF-8 text") from None
    except ValueError as error:
        raise ConfigError(f"{path} is not valid YAML: {error}") from None
    except RecursionError:
        raise ConfigError(f"{path} is nested too deeply") from None
    except ConfigError as error:
        raise ConfigError(f"{path}: {error}") from None


def _parse(text: str, directory: Path) -> Config:
    document = strict_yaml.parse(text) or {}  # the file may contain only comments
    if not isinstance(document, dict):
        raise ConfigError("the top level must be a mapping of `key: value` lines")
    config = Config(**_parse_fields(Config, "", document))
    files = {key: path for key, path in asdict(config.etcd).items() if isinstance(path, Path)}
    etcd = replace(config.etcd, **{key: directory / path for key, path in files.items()})
    return replace(config, data_directory=directory / config.data_directory, etcd=etcd)


def _parse_fields(struct: type[Struct], prefix: str, raw: Mapping[Any, object]) -> dict[str, Any]:
    """Convert a config section's raw YAML values to the field types of `struct`.

    Settings are converted one at a time, so that an error can name the invalid key and value.
    """
    annotations = {setting.name: setting.type for setting in fields(struct)}
    values: dict[str, Any] = {}
    for key, value in raw.items():
        check_not_internal(f"{prefix}{key}", key)
        if key not in annotations:
            raise _unknown_setting(
                prefix, key, [each for each in annotations if each not in HIDDEN]
            )
        if key == "nodes":
            values[key] = parse_nodes(value)
        elif section := SECTIONS.get(prefix + key):
            if not isinstance(value, dict | None):
                raise invalid(key, value, "a section of indented `key: value` lines")
            values[key] = section(**_parse_fields(section, f"{key}.", value or {}))
        else:
            values[key] = convert(prefix + key, value, annotations[key])
    return values


def _unknown_setting(prefix: str, key: object, allowed: Collection[str]) -> ConfigError:
    if section := SECTION_BY_SETTING.get(str(key)):
        return ConfigError(f"{prefix}{key} is misplaced: move it to the `{section}:` section")
    if key in Config.__struct_fields__:
        return ConfigError(f"{prefix}{key} is misplaced: move it to the top level")
    if prefix:
        return ConfigError(f"unknown setting {prefix}{key}: {suggest(key, allowed)}")
    nested = [
        f"{section}.{each}" for each, section in SECTION_BY_SETTING.items() if each not in HIDDEN
    ]
    return ConfigError(f"unknown setting {key}: {suggest(key, allowed, nested)}")


@cache
def _read_once(stream: TextIO) -> str:
    """A command may load its config several times, but a pipe can be read only once."""
    return stream.read()
