"""Reads a remedy as an owner would: it finds the commands to run and the things to do by hand, in their order."""

import re

# The values are methods of tests.mistakes.owner.CarelessOwner.
_BY_HAND = {
    r"mount (the|each|its?)\b|(bring|put) (\S+ ){0,3}back|restore its current": "put_back",
    r"mount every drive|put the original drives|restore nodes or drives|an empty drive has replaced": "put_any_back",
    r"check the disk|mount a new drive|replace (it|the d)": "check_disk",
    r"other programs' files|df -i": "delete_other_files",
    r"(correct|set|fix) (the|its|that) (\S+ )?clock": "correct_clock",
    r"move its contents away": "shelve_contents",
    r"delete that folder": "delete_unverified_folders",
    r"needs another drive": "add_new_drive",
}
# A command without its argument only points at the manual.
_COMMAND = r"`holdfast (drive \w+ [^`A-Z]+|heal --scan)`"


def list_steps(text):
    """Returns a method's name for each step by hand, and a tuple of words for each command."""
    steps = {found.start(): tuple(found[1].split()) for found in re.finditer(_COMMAND, text)}
    for pattern, method in _BY_HAND.items():
        if found := re.search(pattern, text, re.IGNORECASE):
            steps[found.start()] = method
    return [steps[at] for at in sorted(steps)]
