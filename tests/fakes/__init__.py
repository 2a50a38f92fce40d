"""Fakes and in-process servers that several test folders share."""
