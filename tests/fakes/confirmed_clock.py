"""A trusted clock for nodes without a ClockKeeper."""

from node.runtime.interfaces import Clock
from node.runtime.trusted_clock import ClockSetting, TrustedClock


class ConfirmedClock(TrustedClock):
    """Follows the system clock, as if every jump were confirmed at once."""

    def __init__(self, clock: Clock) -> None:
        super().__init__(clock)
        self.system = clock
        self.apply(ClockSetting(0.0))

    def earliest_s(self) -> float:
        return self.system.now()

    latest_s = earliest_s
