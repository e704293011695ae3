"""A Griffe extension that keeps internal names out of the signatures in the API reference."""

from importlib import import_module

from griffe import ExprAttribute, ExprName, Extension, Function

from kvorum.messages.codec import INTEGER_MAX


class DefaultValues(Extension):
    """Replaces a default such as `TIMEOUT_S` with its value. Sentinels keep their names."""

    def on_function_instance(self, *, func: Function, **_: object) -> None:
        for parameter in func.parameters:
            if isinstance(parameter.default, ExprName | ExprAttribute):
                value = import_module(func.module.path)
                for name in str(parameter.default).split("."):
                    value = getattr(value, name, None)
                if type(value) in {int, float, str, bytes}:
                    parameter.default = "2**63 - 1" if value == INTEGER_MAX else repr(value)
