"""Tools that build and test the project. They are not installed with it."""
