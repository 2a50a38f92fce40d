"""Distributed, leased read/write locks granted by a quorum of servers: the client (`driver`) and the `server`."""
