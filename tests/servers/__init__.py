"""Launchers that start real servers on loopback. scripts/test-setup.sh installs their programs."""
