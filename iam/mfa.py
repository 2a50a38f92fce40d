"""Virtual MFA devices: TOTP code verification and the directory operations on devices.

A code is accepted once: the device records the time step of the last accepted code, and codes of that or an earlier
step are rejected.

Source: RFC 6238 (TOTP), with the parameters that all authenticator apps assume: SHA-1, 30 s, six digits.
"""

from __future__ import annotations

import hmac

import msgspec
from cryptography.hazmat.primitives.hashes import SHA1
from cryptography.hazmat.primitives.twofactor.hotp import HOTP

from .directory import OTHER_NAME, check_limit, check_name, check_path, get_user
from .errors import MfaDeviceExists, MfaDeviceInUse, NoSuchMfaDevice, WrongCode
from .model import Directory, MfaDevice

SECRET_BYTES = 20
STEP_S = 30
MAX_DEVICES = 100_000
MAX_OF_USER = 8
SKEW_STEPS = 1  # how early or late a code may be
SEARCHED_STEPS = 120  # the clock offset that two consecutive codes can correct


def compute_code(secret: bytes, step: int) -> str:
    """Returns the six-digit code for a time step (30 s intervals since 1970)."""
    return HOTP(secret, 6, SHA1()).generate(step).decode()


def verify_code(device: MfaDevice, code: str, now_s: float) -> int:
    """Returns the time step of a currently valid code. Raises WrongCode otherwise."""
    middle = int(now_s // STEP_S) + device.ahead_steps
    for step in range(middle - SKEW_STEPS, middle + SKEW_STEPS + 1):
        if step > device.used_step and _code_matches(device, code, step):
            return step
    raise WrongCode(device.name)


def _code_matches(device: MfaDevice, code: str, step: int) -> bool:
    return hmac.compare_digest(compute_code(device.secret, step).encode(), code.encode())


def get_device(directory: Directory, name: str, user: str = "") -> MfaDevice:
    """Returns the named device, which must belong to `user` if one is given. Raises NoSuchMfaDevice."""
    device = directory.mfa_device_index.get(name)
    if device is None or user not in ("", device.user):
        raise NoSuchMfaDevice(name)
    return device


def add_device(directory: Directory, device: MfaDevice) -> Directory:
    """Adds an unassigned device. ``enable`` assigns it to a user."""
    check_name(OTHER_NAME, "MFA device", device.name)
    check_path(device.path)
    if directory.mfa_device_index.list_spellings(device.name):
        raise MfaDeviceExists(device.name)
    check_limit("MFA device", device.name, len(directory.mfa_device_index), MAX_DEVICES)
    return directory.with_changes(device)


def remove_device(directory: Directory, name: str) -> Directory:
    device = get_device(directory, name)
    if device.user:
        raise MfaDeviceInUse(name, device.user)
    return directory.with_changes(remove=(device,))


def enable(
    directory: Directory, name: str, user: str, codes: tuple[str, str], *, now_s: float
) -> Directory:
    """Assigns the device to the user, given two consecutive codes."""
    get_user(directory, user)
    device = get_device(directory, name)
    if device.user:
        raise MfaDeviceInUse(name, device.user)
    check_limit("MFA device", user, len(directory.list_mfa_devices(user)), MAX_OF_USER)
    given = msgspec.structs.replace(device, user=user, enabled_s=now_s)
    return directory.with_changes(_update_clock_offset(given, codes, now_s))


def resync(
    directory: Directory, name: str, user: str, codes: tuple[str, str], *, now_s: float
) -> Directory:
    return directory.with_changes(
        _update_clock_offset(get_device(directory, name, user), codes, now_s)
    )


def disable(directory: Directory, name: str, user: str) -> Directory:
    """Unassigns the device. Its used codes remain invalid."""
    device = get_device(directory, name, user)
    return directory.with_changes(msgspec.structs.replace(device, user="", enabled_s=0.0))


def use_code(directory: Directory, name: str, user: str, code: str, *, now_s: float) -> Directory:
    """Marks a code as used. Raises WrongCode if it is not valid."""
    device = get_device(directory, name, user)
    used_step = verify_code(device, code, now_s)
    return directory.with_changes(msgspec.structs.replace(device, used_step=used_step))


def _update_clock_offset(device: MfaDevice, codes: tuple[str, str], now_s: float) -> MfaDevice:
    now = int(now_s // STEP_S)
    for ahead in sorted(range(-SEARCHED_STEPS, SEARCHED_STEPS + 1), key=abs):
        step = now + ahead
        if step - 1 <= device.used_step:
            continue
        if _code_matches(device, codes[0], step - 1) and _code_matches(device, codes[1], step):
            return msgspec.structs.replace(device, ahead_steps=ahead, used_step=step)
    raise WrongCode(device.name)


# Former names, kept for code that imports them.
step_of = verify_code
device_of = get_device
code_at = compute_code
