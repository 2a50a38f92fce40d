"""The inside of a drive process: one catalog, its shard files, and the loop that serves their verbs.

    serve     the socket: frames in, answers out, one write batch for all that came at once
    store     an opened drive, and each verb's way to catalog/ or shards/
    layout    the directory: format.json, foreign things, the check file

Only node.runtime.drive_process imports this package; the node never does.
"""
