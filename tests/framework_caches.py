"""Adapts the caches of FastAPI and Typer to a process that builds thousands of applications instead of one."""

from functools import cache

import pytest
import typer.main
from fastapi.dependencies import models
from fastapi.utils import create_model_field
from pydantic.fields import FieldInfo


def release_applications():
    """FastAPI caches facts about each route's function, and with it the whole node that the function refers to."""
    for each in vars(models).values():
        if hasattr(each, "cache_clear"):
            each.cache_clear()


def pytest_runtest_logfinish():
    release_applications()


@pytest.fixture(scope="session", autouse=True)
def cache_commands_and_validators():
    fields = {}

    def cached_field(*, type_, field_info=None, **options):
        # FastAPI's own repr() omits the constraints.
        info = field_info and (type(field_info), list(FieldInfo.__repr_args__(field_info)))
        key = type_, repr((options, info, getattr(field_info, "__dict__", None)))
        if key not in fields:
            fields[key] = create_model_field(type_=type_, field_info=field_info, **options)
        return fields[key]

    with pytest.MonkeyPatch.context() as patch:
        get_command = cache(typer.main.get_command)
        patch.setattr("typer.main.get_command", get_command)
        patch.setattr("typer.testing._get_command", get_command)
        patch.setattr("fastapi.routing.create_model_field", cached_field)
        patch.setattr("fastapi.dependencies.utils.create_model_field", cached_field)
        yield
