"""The harnesses and fixtures that tests share. docs/dev/testing.md says which is where."""

import pathlib

ROOT = pathlib.Path(__file__).resolve().parents[2]
