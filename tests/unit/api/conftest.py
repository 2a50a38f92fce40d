from tests.fakes.unthrottled_iam import unthrottled_iam  # noqa: F401
