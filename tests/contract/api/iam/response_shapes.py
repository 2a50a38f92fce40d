"""Checks IAM and STS responses against botocore's service models."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from node.api.iam import responses
from node.api.iam.actions import VERSIONS
from node.api.iam.responses import MapEntries
from tests.fakes.response_schema import service_model

MODELS = {name: service_model(name) for name in VERSIONS}


def check_shape(value: Any, shape: Any, where: str) -> None:
    """Asserts that the value has all required members of the shape and no unknown ones."""
    if isinstance(value, MapEntries):
        assert shape.type_name == "map", where
    elif shape.type_name == "structure":
        assert set(value) <= set(shape.members), (where, set(value) - set(shape.members))
        given = {name for name, inner in value.items() if inner is not None}
        assert set(shape.required_members) <= given, (where, shape.required_members)
        for name in given:
            check_shape(value[name], shape.members[name], f"{where}.{name}")
    elif shape.type_name == "list":
        for inner in value:
            check_shape(inner, shape.member, where)
    else:
        kinds = {"blob": str, "string": str, "timestamp": str, "boolean": bool, "integer": int}
        assert isinstance(value, kinds[shape.type_name]), (where, value)


@contextmanager
def checked_responses() -> Iterator[set[str]]:
    """Checks every response against the model. Yields the set of actions that were called."""
    write = responses.render_response_xml
    asked: set[str] = set()

    def checked(action: str, service: str, result: Any, request_id: str) -> bytes:
        shape = MODELS[service].operation_model(action).output_shape
        assert (result is None) == (shape is None), action
        if result is not None:
            check_shape(result, shape, action)
        asked.add(action)
        return write(action, service, result, request_id)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(responses, "render_response_xml", checked)
        yield asked
