"""Plans and applies the operator's changes to the layout."""
