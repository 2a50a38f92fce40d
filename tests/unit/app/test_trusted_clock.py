"""The rules of the trusted time, against a machine whose true time the test knows."""

import math
import random

import pytest
from msgspec.structs import replace

from node.app.clock import rules
from node.runtime.trusted_clock import SLACK_S, ClockSetting, TrustedClock
from node.storage_engine.steady_clock import SteadyClock

HOUR, DAY, YEAR = 3600, 86_400, 365 * 86_400


class Machine:
    """Has a system clock that is wrong by `error_s`, and stores its state as a leader does."""

    def __init__(self):
        self.true_s, self.error_s, self.writes = 1.8e9, 0, 0
        self.state = self.stored = rules.ClockState(self.true_s)
        self.clock = TrustedClock(self)
        self.run(0)

    def now(self):
        return self.true_s + self.error_s

    def monotonic(self):
        return self.true_s

    def run(self, seconds, is_resting=False):
        self.true_s += seconds
        self.state = state = rules.advance(self.state, seconds, self.now())
        self.clock.apply(ClockSetting(state.time_s - self.true_s, state.corrections))
        if rules.needs_storing(state, self.stored, is_resting=is_resting):
            self.stored, self.writes = state, self.writes + 1

    def set_clock(self, error_s):
        self.error_s = error_s
        self.run(0)

    def reboot(self, off_s=10, error_s=0):
        self.true_s += off_s
        self.state = replace(self.stored, is_starting=True)
        self.set_clock(error_s)

    def confirm(self):
        self.state = self.stored = rules.follow(self.state, self.now())
        self.run(0)

    @property
    def is_right(self):
        return self.state.time_s == self.true_s and not self.state.held_gap_s


def test_no_age_is_ever_overstated():
    for seed in range(100):
        rng, machine, written = random.Random(seed), Machine(), []
        for _ in range(60):
            error_s = rng.choice([0, 0, 0, 30 * DAY, 10 * YEAR, -3 * YEAR, -50 * YEAR])
            match rng.randrange(4):
                case 0:
                    machine.reboot(rng.choice([10, HOUR, 14 * DAY, 40 * DAY]), error_s)
                case 1:
                    machine.set_clock(error_s)
                case 2 if not machine.error_s:
                    machine.confirm()
            machine.run(rng.choice([5, HOUR, 2 * DAY]), is_resting=rng.random() < 0.5)
            written.append((machine.clock.latest_s(), machine.true_s))
            assert machine.clock.earliest_s() <= machine.true_s, seed
            for stamp_s, true_s in written:
                age_s = machine.clock.measure_age_s(stamp_s)
                assert age_s <= machine.true_s - true_s + SLACK_S, seed
        machine.reboot()
        machine.confirm()
        assert machine.is_right


def test_two_weeks_off_need_no_command_after_any_idle_time():
    machine = Machine()
    for idle_hours in (*range(1, 170, 7), 2400):
        machine.writes = 0
        for _ in range(idle_hours):
            machine.run(HOUR, is_resting=True)
        assert machine.writes <= 1 + idle_hours // (6 * 24)
        machine.reboot(14 * DAY)
        assert machine.is_right


@pytest.mark.parametrize("step_s", [30, 600, -600, DAY])
def test_small_steps_add_up(step_s):
    machine = Machine()
    for _ in range(720):
        machine.error_s += step_s
        machine.run(5)
    assert abs(machine.state.time_s - machine.true_s) < 1000 and machine.state.held_gap_s


def test_steps_at_each_boot_add_up():
    machine = Machine()
    for boot in range(1, 50):
        machine.reboot(error_s=boot * 10 * DAY)
        machine.run(60)
    assert machine.state.time_s - machine.true_s <= 21 * DAY


def test_a_jump_while_running_is_followed_after_a_day_and_not_by_a_restart():
    machine = Machine()
    machine.true_s += 3 * DAY  # suspended
    machine.run(5)
    machine.run(12 * HOUR)
    machine.reboot(HOUR)
    assert not machine.is_right and not rules.needs_confirmation(machine.state, 3 * DAY)
    machine.run(12 * HOUR)
    assert machine.is_right


@pytest.mark.parametrize("error_s", [2 * HOUR, 10 * DAY, 10 * YEAR, -10 * YEAR])
def test_a_clock_that_returns_needs_no_command(error_s):
    machine = Machine()
    machine.reboot(2 * DAY, error_s)
    machine.run(HOUR)
    machine.set_clock(0)
    assert machine.is_right


@pytest.mark.parametrize("noticed_after_s", [HOUR, 5 * DAY])
def test_a_mistaken_confirmation_ends_when_the_clock_is_set(noticed_after_s):
    machine = Machine()
    machine.set_clock(10 * YEAR)
    machine.confirm()
    machine.run(noticed_after_s)
    machine.set_clock(0)
    assert machine.clock.earliest_s() == machine.true_s
    assert machine.is_right == (noticed_after_s < DAY)
    machine.confirm()
    assert machine.is_right


def test_a_dead_battery_keeps_the_state_small():
    machine, written = Machine(), []
    for _ in range(100):
        machine.reboot(DAY, -50 * YEAR)
        written.append((machine.clock.latest_s(), machine.true_s))
        machine.set_clock(0)
        machine.run(HOUR)
    assert len(machine.state.corrections) == rules.MAX_CORRECTIONS
    for stamp_s, true_s in written:
        assert machine.clock.measure_age_s(stamp_s) == pytest.approx(machine.true_s - true_s)


def test_a_drive_counts_only_the_time_that_it_has_watched():
    machine = Machine()
    clock = SteadyClock(machine.now, machine.monotonic)
    for machine.error_s in (0, YEAR, -YEAR, 0):
        assert clock.find_cutoff_s(DAY, is_space_low=True) == -math.inf
        machine.run(DAY - 1)
        assert clock.find_cutoff_s(DAY) == -math.inf
        assert clock.find_cutoff_s(DAY, is_space_low=True) == machine.now() - DAY
        machine.run(1)
        assert clock.find_cutoff_s(DAY) == machine.now() - DAY
