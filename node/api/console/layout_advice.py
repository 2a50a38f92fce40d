"""Replaces the commands in the server's advice by the buttons of the Layout page that do the same."""

from __future__ import annotations

import re
from collections.abc import Callable

# The admin action, the command, and the button. static/layout.js gets the same patterns for its plans.
_BUTTONS = (
    ("AddDrive", r"drive add[^`]*", "Add drive"),
    ("InviteNode", r"node invite", "Invite node"),
    ("SetLayout", r"layout set ([\dK]+\+[\dM]+)(?: --weaker)?", "Set erasure code"),
    ("SetLayout", r"layout cancel", "Cancel change"),
    ("RemoveDrive", r"drive remove ([^`\s]+)(?: --weaker)?", "Remove"),
    ("RemoveNode", r"node remove ([^`\s]+)(?: --weaker)?", "Remove node"),
)


def list_buttons(may: Callable[[str], bool]) -> list[tuple[str, str]]:
    """Returns a pattern and a label for each button that the user sees. A pattern's last group is its argument."""
    return [
        (f"([Rr]un )?`holdfast {command}`", label)
        for action, command, label in _BUTTONS
        if may(action)
    ]


def refer_to_buttons(text: str, buttons: list[tuple[str, str]]) -> str:
    for pattern, label in buttons:

        def name_button(found: re.Match[str], label: str = label) -> str:
            verb, *argument = found.groups()
            verb = {"run ": "choose ", "Run ": "Choose "}.get(verb, "")
            return f"{verb}“{' '.join((label, *argument))}”"

        text = re.sub(pattern, name_button, text)
    return text
