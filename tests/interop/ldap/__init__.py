"""Tests of LDAP logins against real OpenLDAP and Samba servers."""
