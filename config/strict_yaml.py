"""Parses YAML text."""

from collections.abc import Hashable
from typing import Any

import yaml

from .values import ConfigError


def parse(text: str) -> object:
    """Return a document. Raise ValueError if it is malformed, or ConfigError for a repeated key."""
    try:
        return _StrictLoader(text).get_single_data()
    except (yaml.YAMLError, ValueError) as error:  # ValueError: a malformed date or number
        raise ValueError(_one_line(error)) from None


class _StrictLoader(yaml.SafeLoader):
    """A YAML loader that rejects duplicate keys. PyYAML would silently keep the last one."""


def _construct_mapping(loader: _StrictLoader, node: yaml.MappingNode) -> dict[Hashable, Any]:
    keys = [key.value for key, _ in node.value if isinstance(key, yaml.ScalarNode)]
    for key in keys:
        if keys.count(key) > 1:
            raise ConfigError(f"{key} appears twice: remove one of them")
    return loader.construct_mapping(node, deep=True)


_StrictLoader.add_constructor(yaml.resolver.BaseResolver.DEFAULT_MAPPING_TAG, _construct_mapping)


def _one_line(error: Exception) -> str:
    if isinstance(error, yaml.MarkedYAMLError) and error.problem_mark:
        return f"line {error.problem_mark.line + 1}: {error.problem or error.context}"
    return " ".join(str(error).split())
