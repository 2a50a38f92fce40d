"""The names of the drive operations that idle nodes send too.

Any other operation wakes the node (node.runtime.system.idle_pacer), whose watermarks and jobs must follow it.
"""

from node.base.protocol import drive_ops

POLLS = frozenset(
    map(
        drive_ops.metric_label,
        (
            drive_ops.FormatRead,
            drive_ops.IdentityLogRead,
            drive_ops.IdentityRead,
            drive_ops.ListTombstones,
            drive_ops.Read,
            drive_ops.ReadBacklog,
            drive_ops.ReadUsage,
            drive_ops.Scan,
            drive_ops.ScanBuckets,
            drive_ops.StoreWatermarks,
        ),
    )
)
