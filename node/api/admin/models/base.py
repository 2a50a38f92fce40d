"""The base class and the error response of the admin API's JSON models."""

from __future__ import annotations

from pydantic import BaseModel, ConfigDict


class ApiModel(BaseModel):
    model_config = ConfigDict(frozen=True, populate_by_name=True)


class ErrorResponse(ApiModel):
    """The body of every error response."""

    code: str
    message: str
