"""IAM actions on virtual MFA devices (authenticator apps), and MFA code verification for STS."""

from __future__ import annotations

import base64
from collections.abc import Callable

from iam import mfa
from iam.errors import NoSuchMfaDevice, WrongCode
from iam.model import Directory, MfaDevice, PrincipalKind, iam_arn
from node.api.iam import responses
from node.api.iam.errors import IamApiError
from node.api.iam.responses import Element
from node.api.iam.types import IamRequest


def get_device_name(call: IamRequest) -> str:
    serial: str = call["SerialNumber"]
    name = serial.rpartition("/")[2]
    device = call.account_directory.mfa_device_index.get(name)
    if device is not None and device_serial_number(call.account_directory, device) == serial:
        return name
    raise IamApiError("NoSuchEntity", f"There is no MFA device with the serial number {serial}.")


def device_serial_number(directory: Directory, device: MfaDevice) -> str:
    return iam_arn(directory.account, "mfa", device.name, device.path)


async def create_device(call: IamRequest) -> Element:
    """Creates a device. This is the only response that contains its seed."""
    device = MfaDevice(
        name=call["VirtualMFADeviceName"],
        path=call.get("Path", "/"),
        secret=call.identity.directory_writer.new_mfa_secret(),
        created_s=call.now_s,
        tags=call.tags,
    )
    made = await call.update_directory(mfa.add_device, device)
    seed = base64.b64encode(base64.b32encode(device.secret)).decode()
    return {"VirtualMFADevice": {**_render_device(made, device), "Base32StringSeed": seed}}


async def delete_device(call: IamRequest) -> None:
    await call.update_directory(mfa.remove_device, get_device_name(call))


async def _update_device_with_codes(call: IamRequest, operation: Callable[..., Directory]) -> None:
    name, user = get_device_name(call), call["UserName"]
    codes = call["AuthenticationCode1"], call["AuthenticationCode2"]
    await call.update_directory(operation, name, user, codes, now_s=call.now_s)


async def enable_device(call: IamRequest) -> None:
    await _update_device_with_codes(call, mfa.enable)


async def resync_device(call: IamRequest) -> None:
    await _update_device_with_codes(call, mfa.resync)


async def deactivate_device(call: IamRequest) -> None:
    name = get_device_name(call)
    await call.update_directory(
        lambda directory: mfa.disable(directory, name, call.target_user_name)
    )


async def list_user_devices(call: IamRequest) -> Element:
    """Lists the devices of a user, by default the caller. Root and account owners have none."""
    above = call.caller.principal.kind in (PrincipalKind.ROOT, PrincipalKind.OWNER)
    name = None if above and "UserName" not in call.params else call.target_user_name
    directory = call.account_directory
    devices = directory.list_mfa_devices(name) if name else ()
    found, rest = call.paginate(devices, lambda device: device.name)
    return {"MFADevices": [_render_assigned_device(directory, device) for device in found], **rest}


def _render_assigned_device(directory: Directory, device: MfaDevice) -> Element:
    return {
        "UserName": device.user,
        "SerialNumber": device_serial_number(directory, device),
        "EnableDate": responses.format_timestamp(device.enabled_s),
    }


async def list_devices(call: IamRequest) -> Element:
    directory, status = call.account_directory, call.get("AssignmentStatus", "Any")

    def find(name: str) -> MfaDevice | None:
        device = directory.mfa_device_index[name]
        return device if status in ("Any", "Assigned" if device.user else "Unassigned") else None

    found, rest = call.paginate_names(directory.mfa_device_index.iter_names_ignoring_case, find)
    return {"VirtualMFADevices": [_render_device(directory, device) for device in found], **rest}


def _render_device(directory: Directory, device: MfaDevice) -> Element:
    user = directory.user_index.get(device.user)
    return {
        "SerialNumber": device_serial_number(directory, device),
        "User": None if user is None else responses.render_user(directory, user),
        "EnableDate": responses.format_timestamp(device.enabled_s) if user is not None else None,
        "Tags": responses.render_tags(device.tags) or None,
    }


async def verify_code(call: IamRequest) -> float:
    """Verifies the request's MFA code and returns the time of verification, or 0.0 if there is no code."""
    if "SerialNumber" not in call.params and "TokenCode" not in call.params:
        return 0.0
    principal = call.caller.principal
    if principal.kind is not PrincipalKind.USER:
        raise IamApiError("AccessDenied", "Only IAM users can have MFA devices.")
    if not call.get("SerialNumber") or not call.get("TokenCode"):
        raise IamApiError(
            "ValidationError", "SerialNumber and TokenCode must be specified together."
        )
    try:
        device = get_device_name(call)
        return await call.identity.mfa_verifier.verify(
            call.account_id, principal.name, device, call["TokenCode"], deadline=call.deadline
        )
    except IamApiError, WrongCode, NoSuchMfaDevice:
        raise IamApiError(
            "AccessDenied",
            "MultiFactorAuthentication failed: the code is not valid for the caller's "
            "device, or was already used. Wait for the next code.",
        ) from None
