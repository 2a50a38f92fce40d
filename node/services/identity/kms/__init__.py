"""Uses HashiCorp Vault or OpenBao as an external key management service (KMS). See docs/deploy/vault.md."""
