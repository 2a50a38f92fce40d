"""Collects and reports the status of this node and its peers. Commands are in node.app.admin."""
