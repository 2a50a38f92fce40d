"""Many small verbs in one message: each is answered as if it had come alone."""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from node.protocol import verbs
from node.protocol.verbs import DriveFault
from node.runtime.drive.faults import DriveError

Answer = tuple[verbs.Reply, bool]


def several(small: Callable[[verbs.Verb], Answer | None], verb: verbs.Several) -> Answer:
    """`small` answers one; None: not here and now. A fault of the drive itself ends them all, and is raised."""
    found: list[bytes] = []
    waits = False
    for data in verb.verbs:
        try:
            one = verbs.decode_verb(data)
            answer = small(one)
            if answer is None:
                raise DriveError(DriveFault.BAD_REQUEST, f"{type(one).__name__} travels alone")
            reply = answer[0]
            waits = waits or answer[1]
        except DriveError as error:
            if error.condemns:
                raise
            reply = error.reply()
        except msgspec.MsgspecError as error:
            reply = verbs.Failed(DriveFault.BAD_REQUEST, str(error))
        found.append(verbs.encode(reply))
    return verbs.Answers(tuple(found)), waits
