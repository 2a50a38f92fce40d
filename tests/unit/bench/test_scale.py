"""Tests how the scale benchmark finds its cases, evaluates their targets and reports failures."""

from __future__ import annotations

from collections.abc import Callable, Mapping

import pytest

import bench.scale
from bench.scale.frame import Case, Figure, Sizes, find_cases, format_table, run_case


def make_case(measure: Callable[[int], Mapping[str, float]], *figures: Figure) -> Case:
    sizes = Sizes(small=1, default=2, full=3)
    return Case(name="case", counts="keys", sizes=sizes, measure=measure, figures=figures)


def test_table_shows_which_cost_grows_with_the_size() -> None:
    case = make_case(
        lambda size: {"constant": 5, "linear": size / 2},
        Figure("constant", "ms", max_ratio=2),
        Figure("linear", "ms", max_ratio=2),
    )
    result = run_case("area.case", case, [1000, 10_000])
    assert not result.has_passed
    assert [" ".join(line.split()) for line in format_table([result]).splitlines()[1:]] == [
        "area.case 1,000 and 10,000 keys constant (ms) 5 5 1.00 ratio <= 2 yes",
        "linear (ms) 500 5,000 10.00 ratio <= 2 NO",
    ]


@pytest.mark.parametrize(
    ("figure", "values", "expected"),
    [
        (Figure("f", at_most=2), [1, 2], True),
        (Figure("f", at_most=2), [3, 1], False),
        (Figure("f", at_least=2), [3, 1], False),
        (Figure("f", min_ratio=0.5), [10, 5], True),
        (Figure("f", min_ratio=0.5), [10, 4], False),
        (Figure("f", at_most=9, max_ratio=2), [1, 3], False),
        (Figure("f", max_ratio=2), [0, 0], True),
        (Figure("f", max_ratio=2), [0, 1], False),
        (Figure("f", max_ratio=2), [7], None),
        (Figure("f"), [1, 100], None),
    ],
)
def test_targets(figure: Figure, values: list[float], expected: bool | None) -> None:
    assert figure.check_target(values) is expected


def test_case_that_omits_a_figure_is_reported_as_failed() -> None:
    result = run_case("area.case", make_case(lambda _size: {}, Figure("rate")), [1, 10])
    assert not result.has_passed
    assert "area.case FAILED: KeyError" in format_table([result])


def test_every_case_can_be_selected_alone_and_with_its_area() -> None:
    for name, case in find_cases(bench.scale).items():
        assert 0 < case.sizes.small <= case.sizes.default <= case.sizes.full, name
        assert find_cases(bench.scale, [name]) == {name: case}
        assert name in find_cases(bench.scale, [name.partition(".")[0]])


def test_unknown_case_is_refused() -> None:
    with pytest.raises(LookupError, match="nothing"):
        find_cases(bench.scale, ["nothing"])
