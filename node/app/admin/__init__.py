"""Carries out admin commands, with one class for each subject, and the admin requests that nodes send each other."""
