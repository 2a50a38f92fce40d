"""Deterministic simulation of complete nodes in virtual time, with fault injection. Start at tests/sim/world.py."""
