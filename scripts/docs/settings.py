"""Generates the reference of the settings from their definitions."""

from node.base.config.options import OPTIONS, Option
from scripts.docs.markup import format_help, format_table

_HEAD = """\
# Settings

This page lists every setting of a node. `make docs` generates it from `node/base/config/options.py`.

[Flags](commands.md#holdfast-serve) of `holdfast serve` override environment variables, which override the TOML file named
by `--config` or `HOLDFAST_CONFIG` (lower case without the prefix: `region = "eu-west-1"`). A `_FILE` variable names a
file with the value; surrounding line breaks are ignored, but spaces count. Files must be UTF-8, or UTF-16 with a byte
order mark.

`holdfast config` shows each value and its origin, with secrets hidden. An unknown `HOLDFAST_` variable prevents
startup, except for those that Kubernetes sets for services (`HOLDFAST_SERVICE_*`, `HOLDFAST_PORT*`).

"""
_NOTES = """
## Notes

- `holdfast serve FOLDER` needs none of the required settings, and `holdfast server` reads [MinIO's](../minio/README.md).
- `HOLDFAST_VOLUMES` must be identical on all nodes, including its order, which identifies the drives.
- [Parity](../deploy/cluster.md#geometry) (of the first pool) and durability are stored at bootstrap, and the stored values
  apply from then on. A node refuses to start if it is given other values.
- `holdfast dev` passes its settings to its nodes, except volumes, addresses, TLS, parity and durability. It uses the
  same ports as Docker Compose, on 127.0.0.1.
- Direct I/O applies to shard files of 1 MiB or more (with 8+8, objects and parts from 8 MiB). It saves CPU and cache,
  but the first read comes from the device. Turn it off if large objects are read right after upload, or if single
  writes are slow on the device. The setting may differ between nodes.
"""


def render_page() -> str:
    return (
        _HEAD + format_table(("setting", "default", "meaning"), map(_format_row, OPTIONS)) + _NOTES
    )


def _format_row(option: Option) -> tuple[str, str, str]:
    name = f"`{option.env_variable}`" + (", `_FILE`" if option.from_file else "")
    default = option.if_unset or (f"`{option.default}`" if option.default else "none")
    return name, default, format_help(option.help)
