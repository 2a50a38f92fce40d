"""JSON models for the trusted time."""

from __future__ import annotations

from pydantic import Field

from node.api.admin.models.base import ApiModel


class ClockStatus(ApiModel):
    """The trusted time, the clocks of the online `nodes`, and their median `system_s`, all in Unix time.

    `jumped` means that the trusted time has not followed that median. `moved_s` is the effect of a confirmation.
    """

    trusted_s: float
    system_s: float
    jumped: bool
    nodes: dict[str, float]
    moved_s: float = 0.0


class ConfirmClockRequest(ApiModel):
    """With `time_s`, the system clock must be within 15 minutes of that Unix time.

    `keep_ages` says that the clock was behind ever since the store was created, so the jump makes no object older.
    """

    time_s: float | None = Field(default=None, allow_inf_nan=False)
    keep_ages: bool = False
