"""The files, commands, settings and metrics that the documentation names exist, and its computed tables are current."""

from __future__ import annotations

import re
import tomllib
import xml.etree.ElementTree as ET
from pathlib import Path
from typing import Any

import pytest
import typer.main

from node.api.s3.operations.table import UNSUPPORTED
from node.base.config.declarations import OPTIONS, VARIABLES
from node.base.config.settings import load_settings
from node.base.model.operation_pairs import RULES, Operation, State
from node.cli.app import app
from node.runtime.observe.problems import CODES
from node.services.jobs.catalog import JOB_SPECS
from tests.unit.project import documents
from tests.unit.project.alert_rules import exported_names, metric_names, read_rules
from tests.unit.project.documents import DOCUMENTS, ROOT

CLI = typer.main.get_command(app)
EACH = pytest.mark.parametrize("path", DOCUMENTS, ids=lambda path: str(path.relative_to(ROOT)))

# These paths are created at run time, so a fresh checkout does not have them.
_MADE = ("var/", "test-results/", "bench-results/", ".env", ".venv")
_FOLDERS = tuple(
    f"{entry.name}/" for entry in ROOT.iterdir() if entry.is_dir() and entry.name[0] != "."
)


def text_of(path: Path) -> str:
    return path.read_text(encoding="utf-8")


def cells_of(name: str, header: str) -> list[list[str]]:
    rows = documents.find_table(documents.read_document(name), header)
    return [documents.split_cells(row) for row in rows]


# ---- files and links -----------------------------------------------------------------------------------
@EACH
def test_link_targets_exist(path: Path) -> None:
    links = re.findall(r"\]\(([^)\s]+)\)", documents.strip_blocks(text_of(path)))
    for link in links:
        if link.startswith(("http://", "https://")):
            continue
        name, _, anchor = link.partition("#")
        target = (path.parent / name).resolve() if name else path
        assert target.exists(), f"{link}: there is no {target}"
        if anchor:
            assert anchor in documents.heading_anchors(text_of(target)), f"{link}: no such heading"


@EACH
def test_files_that_are_named_exist(path: Path) -> None:
    for span in documents.code_spans(text_of(path)):
        name, _, test = span.partition("::")
        if not re.fullmatch(r"[\w./-]+", name) or name.startswith(_MADE):
            continue
        if name.startswith(_FOLDERS) or re.fullmatch(r"[\w-]+\.(yml|md|toml)", name):
            assert (ROOT / name).exists(), f"{span}: there is no such file"
        if test:
            assert re.search(rf"^(async )?def {test}\(", text_of(ROOT / name), re.MULTILINE), span


def test_file_and_link_checks_find_references() -> None:
    """Guards the two tests above against finding nothing to check."""
    spans = documents.code_spans(documents.read_document("docs/design/architecture.md"))
    assert sum(span.startswith("node/") for span in spans) > 10
    assert len(re.findall(r"\]\(docs/", documents.read_document("README.md"))) > 10


def test_the_failure_model_names_tests_that_exist() -> None:
    spans = documents.code_spans(documents.read_document("docs/design/failure-model.md"))
    names = {span.removesuffix(".py") for span in spans if "test_" in span}
    files = list(ROOT.glob("tests/**/test_*.py"))
    assert len(names) > 20
    assert [name for name in names if not any(file.match(f"{name}.py") for file in files)] == []


def test_pages_that_messages_and_comments_name_exist() -> None:
    for path in (*ROOT.glob("node/**/*.py"), *ROOT.glob("deploy/**/*.yaml")):
        for name in re.findall(r"docs/[\w/-]+\.md", text_of(path)):
            assert (ROOT / name).exists(), f"{path}: {name}"


def test_the_index_lists_every_page() -> None:
    index = documents.read_document("docs/README.md")
    for path in (*ROOT.glob("docs/*/[!0-9]*.md"), ROOT / "docs/ALERTS.md"):
        assert f"]({path.relative_to(ROOT / 'docs')})" in index, path


def test_decisions_are_numbered_and_have_their_parts() -> None:
    found = sorted((ROOT / "docs/decisions").glob("[0-9]*.md"))
    assert [path.name[:4] for path in found] == [f"{n:04}" for n in range(1, len(found) + 1)]
    for path in found:
        text = text_of(path)
        assert text.startswith(f"# {path.name[:4]}: "), path
        for part in ("Status", "Context", "Decision", "Consequences", "Proof"):
            assert f"**{part}.**" in text, f"{path.name} has no {part}"


def test_package_table_matches_the_import_layers() -> None:
    rules = tomllib.loads(documents.read_document("pyproject.toml"))["tool"]["importlinter"][
        "contracts"
    ]
    (layers,) = (rule["layers"] for rule in rules if rule.get("containers") == ["node"])
    rows = cells_of("docs/design/architecture.md", "| package | purpose | parts |")
    assert [row[0] for row in rows] == [f"`node/{name}`" for name in layers]


def test_the_picture_is_well_formed_and_has_a_title() -> None:
    svg = ET.parse(ROOT / "docs/images/architecture.svg").getroot()
    assert svg.find("{http://www.w3.org/2000/svg}title") is not None


# ---- commands and targets ------------------------------------------------------------------------------
@EACH
def test_commands_exist_with_their_options(path: Path) -> None:
    for words in documents.find_commands(text_of(path)):
        shown = f"holdfast {' '.join(words)}"
        command: Any = CLI
        rest = list(words)
        while hasattr(command, "commands") and rest and re.fullmatch(r"[a-z][a-z-]*", rest[0]):
            assert rest[0] in command.commands, f"{shown}: no command {rest[0]}"
            command = command.commands[rest.pop(0)]
        known = {"--help", *(name for parameter in command.params for name in parameter.opts)}
        options = [word for word in rest if word.startswith("--")]
        assert known.issuperset(options), f"{shown}: {options}"
        if options or hasattr(command, "commands"):
            continue
        arguments = [p for p in command.params if p.param_type_name == "argument"]
        least = sum(argument.required for argument in arguments)
        most = len(rest) if any(argument.nargs < 0 for argument in arguments) else len(arguments)
        assert not rest or least <= len(rest) <= most, f"{shown}: wants {least} to {most}"


def test_command_check_finds_commands() -> None:
    seen = [
        " ".join(words)
        for words in documents.find_commands(documents.read_document("docs/reference/commands.md"))
    ]
    assert "user create alice" in seen and any(each.startswith("plan --nodes") for each in seen)
    seen = [
        " ".join(words)
        for words in documents.find_commands(documents.read_document("docs/deploy/cluster.md"))
    ]
    assert "status" in seen  # behind `docker compose exec`


@EACH
def test_make_targets_exist(path: Path) -> None:
    targets = set(re.findall(r"^([a-z-]+):", documents.read_document("Makefile"), re.MULTILINE))
    text = text_of(path)
    lines = [line for block in documents.parse_blocks(text) for line in block.text.splitlines()]
    for line in (*lines, *documents.code_spans(text)):
        match = re.match(r"make ([a-z-]+)", line)
        assert match is None or match[1] in targets, line


# ---- settings ------------------------------------------------------------------------------------------
@EACH
def test_settings_that_are_named_exist(path: Path) -> None:
    ignored = re.compile(r"HOLDFAST_(SERVICE_|PORT)")  # Kubernetes' own
    for name in re.findall(r"HOLDFAST_[A-Z0-9_]+", text_of(path)):
        assert name in VARIABLES or ignored.match(name), name


def test_example_environments_are_valid() -> None:
    name = "docs/deploy/cluster.md"
    shown = [
        b.text for b in documents.parse_blocks(documents.read_document(name)) if b.language == "env"
    ]
    assert shown
    for text in shown:
        filled_in = text.replace("replace-me", "random")  # or it is refused
        settings = load_settings({}, dict(line.split("=", 1) for line in filled_in.splitlines()))
        assert len(settings.node_names) == 4 and [p.drives_per_node for p in settings.pools] == [4]


def test_ports_are_the_defaults() -> None:
    defaults = {option.env_variable: option.default for option in OPTIONS}
    *rows, data_ports = cells_of("docs/deploy/network.md", "| port | setting | serves | used by |")
    assert (data_ports[0], defaults[data_ports[1].strip("`")]) == ("random", "auto")
    assert len(rows) == 3
    for port, setting, *_ in rows:
        variable = setting.strip("`")
        default = defaults[variable] or "0.0.0.0:9002"  # the port of the node's own name
        assert default.endswith(f":{port}"), setting


# ---- what is computed ----------------------------------------------------------------------------------
def test_geometry_table_is_current() -> None:
    rows = documents.find_table(
        documents.read_document("docs/deploy/planning.md"), documents.GEOMETRIES_HEADER
    )
    assert rows == documents.geometry_rows()


def test_operations_listed_as_unimplemented_are_unimplemented() -> None:
    listed = (
        documents.read_document("README.md").partition("(status 501):**")[2].partition("\n-")[0]
    )
    names = set(re.findall(r"`(\w+)`", listed))
    assert names and names <= {row.name for row in UNSUPPORTED}


@EACH
def test_metrics_that_are_named_exist(path: Path) -> None:
    known = exported_names()
    families = {family.name for family in known.values()}
    for name in metric_names(documents.strip_blocks(text_of(path))):
        assert name in known or name in families, name


@EACH
def test_alerts_that_are_linked_exist(path: Path) -> None:
    alerts = {rule.name for rule in read_rules()} | CODES.keys()
    for name in re.findall(r"ALERTS\.md#(\w+)", text_of(path)):
        assert name in {alert.lower() for alert in alerts}, name


def test_table_of_pairs_is_current() -> None:
    rows = cells_of("docs/operate/jobs.md", f"| operation | {' | '.join(State)} |")
    assert [[cell.strip("*") for cell in row] for row in rows] == [
        [operation, *(RULES[operation, state].outcome for state in State)]
        for operation in Operation
    ]


def test_job_table_is_current() -> None:
    assert cells_of("docs/operate/jobs.md", "| job | priority | share | work |") == [
        [f"`{job.name}`", job.priority.name.lower(), f"{job.share} %", job.description]
        for job in JOB_SPECS.values()
    ]
