"""The contents, encryption and restore plan of a backup of identities, master keys and bucket settings. No I/O."""
