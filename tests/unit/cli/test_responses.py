"""The command line reads the responses of older and newer nodes, and reports those that it cannot read."""

from tests.cli_responses import TARGET, render_module


def test_the_response_classes_match_the_models_of_the_api():
    assert TARGET.read_text() == render_module(), "run `python -m tests.cli_responses`"
