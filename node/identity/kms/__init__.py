"""Master keys in the transit engine of HashiCorp Vault or OpenBao. The manual is docs/VAULT.md."""
