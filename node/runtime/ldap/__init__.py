"""The client of an LDAP server. Only `interface` may be imported without HOLDFAST_LDAP."""
