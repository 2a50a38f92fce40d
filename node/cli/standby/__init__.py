"""`holdfast standby`: sets up, watches and promotes a second store that follows this one."""
