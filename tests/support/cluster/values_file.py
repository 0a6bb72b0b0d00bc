"""The file ndp-values.yaml, which the reader of a guide edits before each Helm command."""

import pathlib
from typing import Any

import yaml

Values = dict[str, Any]


def merged(values: Values, more: Values) -> Values:
    return values | {key: merged(values.get(key, {}), value) if isinstance(value, dict) else value
                     for key, value in more.items()}


def without(values: Values, gone: Values) -> Values:
    rest = {key: value for key, value in values.items() if key not in gone}
    for key, value in gone.items():
        if isinstance(value, dict) and (left := without(values[key], value)):
            rest[key] = left
    return rest


class ValuesFile:
    def __init__(self, folder: pathlib.Path):
        self.path = folder / "ndp-values.yaml"

    def read(self) -> Values:
        return yaml.safe_load(self.path.read_text()) or {}

    def add(self, values: Values) -> None:
        self.path.write_text(yaml.safe_dump(merged(self.read(), values)))

    def take_out(self, values: Values) -> None:
        self.path.write_text(yaml.safe_dump(without(self.read(), values)))
