"""Contract tests: the APIs against real clients and invalid requests, and the drive and RPC interfaces."""
