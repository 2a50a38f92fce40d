"""The Holdfast storage node: APIs, quorum protocol, storage engine, repair, console and command line."""
