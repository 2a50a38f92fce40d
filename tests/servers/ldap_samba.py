"""Samba as an Active Directory domain controller that serves only LDAP. Only `full` tests may use it.

Samba's ports are fixed, so each server has a loopback address of its own. Its paths are fixed too, so it runs in a
mount namespace in which the unpacked packages overlay /usr.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterable
from typing import Any

from tests.servers.certificates import Certificates
from tests.servers.ldap_server import (
    ADMIN_PASSWORD,
    BASE,
    FORMER,
    GROUPS,
    LOOKUP_PASSWORD,
    PASSWORD,
    PEOPLE,
    DirectoryServer,
    Values,
    escape_rdn,
)
from tests.servers.process import ROOT, Servers, free_port, report_missing

_ENABLED, _DISABLED = "512", "514"  # values of userAccountControl
_MOUNT = """
    mount -t overlay overlay -o "lowerdir=$0:/usr" /usr
    for folder in /run /var/log; do mount -t tmpfs tmpfs $folder; done
    exec "$@"
"""


class Samba(DirectoryServer):
    """The domain example.com. Like a hardened Active Directory, it refuses passwords without TLS."""

    admin_dn = f"cn=Administrator,cn=Users,{BASE}"
    user_filter = "(&(objectCategory=person)(objectClass=user)(sAMAccountName=%s))"
    group_filter = "(&(objectClass=group)(member:1.2.840.113556.1.4.1941:=%d))"
    port, tls_port = 389, 636

    def __init__(self, servers: Servers) -> None:
        super().__init__(servers)
        if subprocess.run(ROOT / "scripts/test-samba-setup.sh", timeout=900).returncode:
            report_missing("Samba")
        number = free_port()  # which no other test process has
        self.name, self.host = f"samba-{number}", f"127.89.{number // 250}.{number % 250 + 1}"
        self.dir = servers.dir / self.name
        self.dir.mkdir()
        tls = Certificates(self.dir, self.host)
        os.chmod(tls.key, 0o600)
        self.ca = tls.ca
        self._provision(
            {
                "server services": "ldap",
                "interfaces": f"{self.host}/8",
                "bind interfaces only": "yes",
                "tls certfile": tls.crt,
                "tls keyfile": tls.key,
                "tls cafile": tls.ca,
            }
        )
        self.start()
        self.add({dn: {"objectClass": "organizationalUnit"} for dn in (PEOPLE, GROUPS, FORMER)})
        self.add_user("lookup", LOOKUP_PASSWORD, parent=BASE)

    def start(self) -> None:
        options = ("--foreground", "--debug-stdout", "--model=single")
        command = self._wrap("/usr/sbin/samba", *options, "-s", self.dir / "etc/smb.conf")
        self.process = self.servers.start(self.name, command)
        self._wait_for_ports()

    def add_user(
        self,
        name: str,
        password: str = PASSWORD,
        *,
        parent: str = PEOPLE,
        cn: str = "",
        **attributes: Values,
    ) -> str:
        """Returns the DN. `name` is the sAMAccountName."""
        dn = f"cn={escape_rdn(cn or name)},{parent}"
        account = {
            "objectClass": "user",
            "sAMAccountName": name,
            "userPrincipalName": f"{name}@example.com",
            "userAccountControl": _ENABLED,
            "unicodePwd": [f'"{password}"'.encode("utf-16-le")],
        }
        self.add({dn: account | attributes})
        return dn

    def disable_user(self, dn: str) -> None:
        self.modify(dn, "userAccountControl", _DISABLED)

    def enable_user(self, dn: str) -> None:
        self.modify(dn, "userAccountControl", _ENABLED)

    def add_group(self, name: str, members: Iterable[str] = (), *, parent: str = GROUPS) -> str:
        """Returns the DN. `members` are DNs."""
        dn = f"cn={escape_rdn(name)},{parent}"
        self.add({dn: {"objectClass": "group", "member": list(members)}})
        return dn

    def _provision(self, settings: dict[str, str]) -> None:
        command = self._wrap(
            *("/usr/bin/samba-tool", "domain", "provision", f"--targetdir={self.dir}"),
            *(
                "--realm=EXAMPLE.COM",
                "--domain=EXAMPLE",
                "--host-name=dc",
                f"--host-ip={self.host}",
            ),
            *("--server-role=dc", "--dns-backend=NONE", f"--adminpass={ADMIN_PASSWORD}"),
            # File attributes go to a database, because not every file system has them.
            "--option=vfs objects=dfs_samba4 acl_xattr xattr_tdb",
            *(f"--option={name}={value}" for name, value in settings.items()),
        )
        self.servers.run(["unshare", "--net", *command])

    def _wrap(self, *command: Any) -> list[Any]:
        return ["unshare", "--mount", "sh", "-ec", _MOUNT, ROOT / "var/tools/samba/usr", *command]
