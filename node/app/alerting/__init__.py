"""Sends the built-in alerts to e-mail, chat and webhooks."""
