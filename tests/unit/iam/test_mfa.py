"""Tests MFA devices: RFC 6238 codes, each of which is accepted only once."""

from __future__ import annotations

import pytest

from iam import directory as ops
from iam import mfa, stored
from iam.errors import MfaDeviceExists, MfaDeviceInUse, NoSuchMfaDevice, WrongCode
from iam.model import Directory, MfaDevice

SECRET = b"12345678901234567890"
NOW_S = 1_111_111_109.0
STEP = int(NOW_S // mfa.STEP_S)


def code(steps: int = 0) -> str:
    return mfa.compute_code(SECRET, STEP + steps)


def world(ahead: int = 0) -> Directory:
    """Returns a directory where ann has an enabled device whose clock is `ahead` steps fast. Its current code is
    used.
    """
    directory = ops.add_user(Directory(), "ann", now_s=1.0)
    device = MfaDevice(name="phone", secret=SECRET, created_s=1.0)
    directory = mfa.add_device(directory, device)
    codes = code(ahead - 1), code(ahead)
    return mfa.enable(directory, "phone", "ann", codes, now_s=NOW_S)


@pytest.mark.parametrize(
    ("time_s", "expected"),
    [
        (59, "287082"),
        (1_111_111_109, "081804"),
        (1_111_111_111, "050471"),
        (1_234_567_890, "005924"),
        (2_000_000_000, "279037"),
        (20_000_000_000, "353130"),
    ],
)
def test_codes_match_rfc_6238(time_s: int, expected: str) -> None:
    """The last six digits of the table in appendix B."""
    assert mfa.compute_code(SECRET, time_s // mfa.STEP_S) == expected


@pytest.mark.parametrize("ahead", [0, 7, -100])
def test_used_and_earlier_codes_are_rejected(ahead: int) -> None:
    directory = world(ahead)

    def use(found: Directory, given: str, later_s: float = 0.0) -> Directory:
        return mfa.use_code(found, "phone", "ann", given, now_s=NOW_S + later_s)

    with pytest.raises(WrongCode):
        use(directory, code(ahead))
    for wrong in (code(ahead + 2), code(ahead + 1) + "0", "é" * 6, ""):
        with pytest.raises(WrongCode):
            use(directory, wrong)
    used = use(directory, code(ahead + 1))
    for again in (code(ahead), code(ahead + 1)):
        with pytest.raises(WrongCode):
            use(used, again, 30.0)
    assert use(used, code(ahead + 2), 30.0).version == used.version + 1


def test_device_belongs_to_one_user_until_deactivated() -> None:
    directory = ops.add_user(world(), "bob", now_s=1.0)
    later_s = NOW_S + 300
    codes = code(10), code(11)
    with pytest.raises(MfaDeviceExists):
        mfa.add_device(directory, MfaDevice(name="Phone", secret=SECRET, created_s=1.0))
    with pytest.raises(MfaDeviceInUse):
        mfa.enable(directory, "phone", "bob", codes, now_s=later_s)
    with pytest.raises(MfaDeviceInUse):
        mfa.remove_device(directory, "phone")
    with pytest.raises(NoSuchMfaDevice):
        mfa.use_code(directory, "phone", "bob", code(10), now_s=later_s)
    free = mfa.disable(directory, "phone", "ann")
    with pytest.raises(WrongCode):
        mfa.enable(free, "phone", "bob", (code(-1), code()), now_s=NOW_S)
    bobs = mfa.enable(free, "phone", "bob", codes, now_s=later_s)
    assert mfa.get_device(bobs, "phone", "bob").enabled_s == later_s
    assert mfa.remove_device(free, "phone").mfa_devices == ()
    assert ops.remove_user(bobs, "bob").mfa_devices == ()


def test_devices_are_stored_and_their_secrets_are_not_shown() -> None:
    assert stored.decode(stored.encode(world())) == world()
    assert SECRET.decode() not in repr(world())
