"""Tests of clusters with real processes, sockets and files, including the specification's power-off tests."""
