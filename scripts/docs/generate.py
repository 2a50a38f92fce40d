"""Writes the generated pages of the manual. A test checks that the committed ones are current."""

from collections.abc import Callable

from scripts.docs import (
    ROOT,
    admin_api,
    commands,
    decisions,
    iam_actions,
    limits,
    metrics,
    s3_operations,
    settings,
)

PAGES: dict[str, Callable[[], str]] = {
    "docs/reference/settings.md": settings.render_page,
    "docs/reference/commands.md": commands.render_page,
    "docs/reference/metrics.md": metrics.render_page,
    "docs/reference/admin-api.md": admin_api.render_page,
    "docs/reference/limits.md": limits.render_page,
    "docs/reference/s3.md": s3_operations.render_page,
    "docs/reference/iam.md": iam_actions.render_page,
    "docs/decisions/README.md": decisions.render_page,
}

if __name__ == "__main__":
    for name, render in PAGES.items():
        (ROOT / name).write_text(render(), "utf-8")
