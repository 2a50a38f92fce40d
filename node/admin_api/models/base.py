"""What all of them have in common."""

from __future__ import annotations

from pydantic import BaseModel, ConfigDict


class Facts(BaseModel):
    model_config = ConfigDict(frozen=True, populate_by_name=True)


class Fault(Facts):
    """Every error of the API."""

    code: str
    message: str
