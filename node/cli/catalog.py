"""Lists the commands in the order of `holdfast --help`. It imports none of them, so that each loads on demand."""

from __future__ import annotations

from typing import NamedTuple


class Entry(NamedTuple):
    """A command. `source` is a module of `node.cli` with a dictionary `COMMANDS`, or `module:name`.

    A function there is one command, and a dictionary is a group of subcommands. The key "" names what the group does
    without a subcommand.
    """

    name: str
    source: str
    summary: str


# fmt: off
SECTIONS: dict[str, tuple[Entry, ...]] = {
    "Everyday": (
        Entry("serve", "serve:serve", "Start a node that stores objects in the given folders."),
        Entry("status", "status:show_status", "Show whether your data is safe, and what needs attention."),
        Entry("bucket", "buckets", "Create, list, configure and delete buckets."),
        Entry("key", "access_keys", "Create, list and delete access keys for applications."),
        Entry("share", "share:share_object", "Print a temporary download link for an object."),
    ),
    "Users and access": (
        Entry("user", "users", "Create, list, disable and delete users."),
        Entry("group", "groups", "Put users in groups that share their permissions."),
        Entry("policy", "policies", "Define permissions, and attach them to users and groups."),
        Entry("account", "accounts", "Create separate accounts, with their own users and buckets."),
        Entry("encryption", "encryption", "Manage the master keys that encrypt objects."),
        Entry("secrets", "secrets", "Make encryption independent of the root password."),
    ),
    "Drives and nodes": (
        Entry("drive", "drives", "List, add, remove and repair drives."),
        Entry("node", "nodes", "Invite, restart, stop, remove and replace nodes."),
        Entry("layout", "layout.commands", "Show or change how objects are spread over the drives."),
        Entry("pool", "pools", "Add or retire a whole group of nodes (a pool)."),
        Entry("plan", "local_commands:plan_capacity", "Calculate the usable space and redundancy of planned drives."),
        Entry("config", "config", "Show settings, or apply a file of users and buckets."),
        Entry("upgrade", "upgrade", "Check and finalize an upgrade to a new version."),
    ),
    "Copies and recovery": (
        Entry("replication", "replication", "Keep a copy of buckets on another S3 server."),
        Entry("standby", "standby.commands", "Keep a second store that can take over from this one."),
        Entry("backup", "backup", "Save and restore users, keys and settings (not objects)."),
        Entry("recover", "recover:recover_objects", "Copy objects from drives to ordinary files, without a node."),
    ),
    "Moving from MinIO": (
        Entry("server", "serve:serve_like_minio", "Start a node with MinIO's command line and variables."),
        Entry("migrate", "migrate", "Move buckets here from MinIO or another S3 server."),
        Entry("iam", "identities", "Import users and policies from MinIO, and audit policies."),
    ),
    "Monitoring and troubleshooting": (
        Entry("alerts", "alerts", "Test that alerts reach you by e-mail, chat or webhook."),
        Entry("logs", "logs:show_logs", "Show a node's recent log lines."),
        Entry("trace", "logs:show_recent_requests", "Show a node's recent S3 requests."),
        Entry("heal", "heal", "Check objects for damage, and follow their repair."),
        Entry("jobs", "jobs", "Show, pause and resume background jobs."),
        Entry("locks", "locks", "List and release the internal locks of running requests."),
        Entry("clock", "clock", "Show the cluster's time, and confirm a jump of the clock."),
        Entry("healthcheck", "local_commands:healthcheck", "Check that the node on this machine responds."),
        Entry("support", "support_bundle:write_support_bundle", "Collect settings, health and logs for a bug report."),
    ),
    "Testing and tools": (
        Entry("dev", "dev:run_dev_cluster", "Start a cluster on this machine, to try Holdfast."),
        Entry("chaos", "chaos", "Cause failures in a test cluster, and check the data."),
        Entry("export", "local_commands:print_bundled_file", "Print alert rules, a dashboard or pip constraints."),
        Entry("completion", "completion:print_completion_script", "Print a script for Tab completion in your shell."),
        Entry("version", "local_commands:print_version", "Show the version."),
        Entry("help", "help_command:show_help", "Show the options and examples of a command."),
    ),
}
# fmt: on
ENTRIES = {entry.name: entry for entries in SECTIONS.values() for entry in entries}

# Released spellings that still work, with their successors. Help and completion omit them.
OLDER_SPELLINGS = {
    "account add": "account create",
    "account remove": "account delete",
    "group add": "group create",
    "group remove": "group delete",
    "key remove": "key delete",
    "policy put": "policy create --replace",
    "policy remove": "policy delete",
    "user add": "user create",
    "user remove": "user delete",
}
