"""The quorum protocol that commits and reads the versions of a key: its rules, data types and messages.

The rules are model-checked (docs/decisions/0002). This package uses no I/O, clock or randomness, so the same code
runs in drive processes, coordinators, the simulation and property tests.
"""
