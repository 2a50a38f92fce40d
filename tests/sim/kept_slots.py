"""Finds the former slots that simulated drives have not deleted."""


def list_kept(world):
    folders = {p: d.disk.root.names.get("unverified") for p, d in world.room.drives.items()}
    return [
        f"{path}/unverified/{name}"
        for path, folder in folders.items()
        for name in (folder.names if folder else ())
        if name.startswith("slot-")
    ]
