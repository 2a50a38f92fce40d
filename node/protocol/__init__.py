"""The per-key commit protocol: epochs, records, registers, read rules and drive operation messages.

The rules are model-checked (docs/decisions/0002). This package uses no I/O, clock or randomness, so the same code
runs in drive processes, coordinators, the simulation and property tests.
"""
