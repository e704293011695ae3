"""The chart's schema has the settings of `config/`, with the same limits. This needs no Helm."""

from typing import Any, get_args, get_origin

import msgspec
from msgspec.structs import fields

from kvorum.config.settings import INTERNAL, SECTIONS, Config
from tests.cluster.kubernetes.chart import SCHEMA

OWNED_BY_THE_CHART = {"nodes", "data_directory", "host", "supervisor", "port_offset"}
OWNED_BY_THE_CHART |= {"port", "node_ports", "cert", "key", "client_ca"}


def expected_schema(annotation: type) -> dict[str, Any]:
    """Return the schema of a section or a setting. A null stands for the default."""
    if annotation is Config or annotation in SECTIONS.values():
        properties = {
            field.name: expected_schema(field.type)
            for field in fields(annotation)
            if field.name not in INTERNAL | OWNED_BY_THE_CHART
        }
        return {"type": ["object", "null"], "additionalProperties": False, "properties": properties}
    if get_origin(annotation) is dict:
        key, value = map(expected_schema, get_args(annotation))
        names = {"pattern": key["pattern"]}
        return {"type": ["object", "null"], "propertyNames": names, "additionalProperties": value}
    schema = msgspec.json.schema(annotation, schema_hook=lambda _path: {"type": "string"})
    if "enum" in schema:
        return {"enum": [*schema["enum"], None]}
    types = []
    limits: dict[str, Any] = {}
    for option in schema.get("anyOf", [schema]):
        types.append(option.pop("type", "string"))
        option.pop("description", None)
        if "enum" in option:
            option["pattern"] = "^" + "|".join(option.pop("enum")) + "$"
        limits |= option
    if "pattern" in limits:
        limits["pattern"] = limits["pattern"].replace(r"\A(?:", "^").replace(r")\Z", "$")
    return {"type": [each for each in types if each != "null"] + ["null"], **limits}


def test_the_schema_accepts_the_settings_that_a_node_accepts():
    expected = expected_schema(Config)
    expected["properties"]["web"]["properties"]["access"]["enum"].remove("none")  # for the probes

    assert SCHEMA["properties"]["config"] == expected
