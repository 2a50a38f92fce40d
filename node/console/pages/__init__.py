"""The pages that the server renders, and the login."""
