"""A real OpenLDAP server. Tests change its entries with its own tools, which share no code with our client."""

from __future__ import annotations

import abc
import base64
import os
import re
import signal
import socket
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from typing import Any

from tests.servers.process import ROOT, Servers, find_program, free_port, stop

BASE = "dc=example,dc=com"
PEOPLE, GROUPS = f"ou=people,{BASE}", f"ou=groups,{BASE}"
FORMER = f"ou=former,{BASE}"  # outside the bases of `config`
LOOKUP_DN, LOOKUP_PASSWORD = f"cn=lookup,{BASE}", "Lookup-secret-1"
ADMIN_PASSWORD = "Admin-secret-1"
PASSWORD = "User-secret-1"
LOCKING_POLICY = (
    f"cn=locking,{BASE}"  # as a user's pwdPolicySubentry: three wrong passwords lock for an hour
)
_UNPACKED = ROOT / "var/tools/debian-ldap"

Values = str | Sequence[str | bytes]


class DirectoryServer(abc.ABC):
    """A server that the constructor starts. Its entries survive `stop` and `start`.

    Clients must trust the file `ca`. Methods that change an entry take its DN.
    """

    name: str
    process: Any
    ca: str
    port: int
    tls_port: int
    admin_dn: str
    user_filter: str
    group_filter: str
    host = "127.0.0.1"

    def __init__(self, servers: Servers) -> None:
        self.servers = servers

    @abc.abstractmethod
    def start(self) -> None:
        """Starts the server with its previous ports and entries, and waits until it responds."""

    def stop(self) -> None:
        stop(self.process)

    def restart(self) -> None:
        self.stop()
        self.start()

    def freeze(self) -> None:
        """Makes the server hang, with its connections open."""
        os.kill(self.process.pid, signal.SIGSTOP)
        os.waitid(os.P_PID, self.process.pid, os.WSTOPPED)  # each thread stops a little later

    def thaw(self) -> None:
        os.kill(self.process.pid, signal.SIGCONT)

    @property
    def url(self) -> str:
        return f"ldap://{self.host}:{self.port}"

    @property
    def tls_url(self) -> str:
        return f"ldaps://{self.host}:{self.tls_port}"

    def config(self, **overrides: Any) -> dict[str, Any]:
        """Returns the JSON object of HOLDFAST_LDAP. It uses LDAPS; `plain_config` needs no CA."""
        return {
            "servers": [self.tls_url],
            "lookup_dn": LOOKUP_DN,
            "lookup_password": LOOKUP_PASSWORD,
            "user_bases": [PEOPLE],
            "user_filter": self.user_filter,
            "group_bases": [GROUPS],
            "group_filter": self.group_filter,
        } | overrides

    def plain_config(self, **overrides: Any) -> dict[str, Any]:
        return self.config(servers=[self.url], plaintext=True) | overrides

    def minio_variables(self, **overrides: str) -> dict[str, str]:
        """Returns the MINIO_IDENTITY_LDAP_ variables, without TLS. `overrides` are named without that prefix."""
        values = {
            "SERVER_ADDR": f"{self.host}:{self.port}",
            "SERVER_INSECURE": "on",
            "LOOKUP_BIND_DN": LOOKUP_DN,
            "LOOKUP_BIND_PASSWORD": LOOKUP_PASSWORD,
            "USER_DN_SEARCH_BASE_DN": PEOPLE,
            "USER_DN_SEARCH_FILTER": self.user_filter,
            "GROUP_SEARCH_BASE_DN": GROUPS,
            "GROUP_SEARCH_FILTER": self.group_filter,
        }
        return {f"MINIO_IDENTITY_LDAP_{name}": text for name, text in (values | overrides).items()}

    def add(self, entries: Mapping[str, Mapping[str, Values]]) -> None:
        """Adds entries, given as their attributes by DN."""
        self._apply(*({"dn": dn, "changetype": "add", **more} for dn, more in entries.items()))

    def modify(self, dn: str, attribute: str, values: Values, action: str = "replace") -> None:
        self._apply({"dn": dn, "changetype": "modify", action: attribute, attribute: values})

    def remove_user(self, dn: str) -> None:
        self._apply({"dn": dn, "changetype": "delete"})

    remove_group = remove_user

    def move_user(self, dn: str, parent: str = FORMER, rdn: str = "") -> str:
        """Moves or renames an entry, which keeps its unique id. Returns the new DN."""
        rdn = rdn or re.findall(r"(?:[^,\\]|\\.)+", dn)[0]
        change = {"newrdn": rdn, "deleteoldrdn": "1", "newsuperior": parent}
        self._apply({"dn": dn, "changetype": "modrdn", **change})
        return f"{rdn},{parent}"

    def add_member(self, group_dn: str, dn: str) -> None:
        self.modify(group_dn, "member", dn, "add")

    def remove_member(self, group_dn: str, dn: str) -> None:
        self.modify(group_dn, "member", dn, "delete")

    def read(self, dn: str, attribute: str) -> list[bytes]:
        options = ("-LLL", "-o", "ldif-wrap=no", "-s", "base", "-b", dn, attribute)
        found = re.findall(rf"(?mi)^{attribute}:(:?) (.*)", self._run("ldapsearch", *options))
        return [base64.b64decode(text) if is_coded else text.encode() for is_coded, text in found]

    def _apply(self, *records: Mapping[str, Values]) -> None:
        self._run("ldapmodify", stdin="\n".join(map(_format_record, records)))

    def _run(self, program: str, *arguments: str, stdin: str = "") -> str:
        login = ("-x", "-H", self._admin_url, "-D", self.admin_dn, "-w", ADMIN_PASSWORD)
        command = [find_program(program), *login, *arguments]
        return self.servers.run(command, stdin=stdin, LDAPTLS_CACERT=self.ca).stdout

    @property
    def _admin_url(self) -> str:
        return self.tls_url

    def _wait_for_ports(self) -> None:
        for port in (self.port, self.tls_port):
            self.servers.wait(self.name, self.process, partial(_is_listening, self.host, port))


class Slapd(DirectoryServer):
    """`settings` are further lines of the database's configuration. `port` offers StartTLS unless `tls` is false.

    As at most sites, groups follow a user who is moved, and lose a user who is removed (the refint overlay). The server
    does that shortly after the change.
    """

    admin_dn = f"cn=admin,{BASE}"
    user_filter = "(&(objectClass=inetOrgPerson)(uid=%s))"
    group_filter = "(&(objectClass=groupOfNames)(member=%d))"

    def __init__(self, servers: Servers, settings: str = "", *, tls: bool = True) -> None:
        super().__init__(servers)
        find_program("slapd")
        self.port, self.tls_port = free_port(), free_port()
        self.name, self.ca, self._has_tls = f"slapd-{self.port}", servers.tls.ca, tls
        self.dir = servers.dir / self.name
        self.dir.mkdir()
        schemas = ("core", "cosine", "inetorgperson", "nis")
        lines = [f"include {_UNPACKED}/etc/ldap/schema/{name}.schema" for name in schemas]
        if tls:
            lines += [f"TLSCertificateFile {servers.tls.crt}"]
            lines += [f"TLSCertificateKeyFile {servers.tls.key}"]
        config = f"""
            modulepath {_UNPACKED}/usr/lib/ldap
            moduleload back_mdb
            moduleload ppolicy
            moduleload refint
            threads 4
            database mdb
            directory {self.dir}
            maxsize 200000000
            dbnosync
            suffix {BASE}
            rootdn {self.admin_dn}
            rootpw {ADMIN_PASSWORD}
            index objectClass,uid,mail,member,memberUid eq
            {settings}
            access to attrs=userPassword by anonymous auth
            access to * by dn.exact={LOOKUP_DN} read
            overlay ppolicy
            ppolicy_default cn=policy,{BASE}
            overlay refint
            refint_attributes member
        """
        lines += [line.strip() for line in config.splitlines()]
        (self.dir / "slapd.conf").write_text("\n".join(lines))
        self.start()
        self._add_first_entries()

    def start(self) -> None:
        urls = f"{self.url} {self.tls_url}"
        command = [find_program("slapd"), "-d", "none", "-f", self.dir / "slapd.conf", "-h", urls]
        self.process = self.servers.start(self.name, command)
        self._wait_for_ports()

    def add_user(
        self, name: str, password: str = PASSWORD, *, parent: str = PEOPLE, **attributes: Values
    ) -> str:
        """Returns the DN."""
        dn = f"uid={escape_rdn(name)},{parent}"
        person = {"objectClass": "inetOrgPerson", "uid": name, "cn": name, "sn": name}
        self.add({dn: {**person, "userPassword": password, **attributes}})
        return dn

    def disable_user(self, dn: str) -> None:
        self.modify(dn, "pwdAccountLockedTime", "000001010000Z")

    def enable_user(self, dn: str) -> None:
        self.modify(dn, "pwdAccountLockedTime", ())

    def add_group(self, name: str, members: Iterable[str] = (), *, parent: str = GROUPS) -> str:
        """Returns the DN. `members` are DNs."""
        dn = f"cn={escape_rdn(name)},{parent}"
        # The schema requires a member.
        self.add({dn: {"objectClass": "groupOfNames", "member": [self.admin_dn, *members]}})
        return dn

    @property
    def _admin_url(self) -> str:
        return self.tls_url if self._has_tls else self.url

    def _add_first_entries(self) -> None:
        policy = {
            "objectClass": ["device", "pwdPolicy"],
            "pwdAttribute": "userPassword",
            "pwdLockout": "TRUE",
            "pwdMustChange": "TRUE",
        }
        self.add(
            {
                BASE: {"objectClass": ["dcObject", "organization"], "o": "Example"},
                **{dn: {"objectClass": "organizationalUnit"} for dn in (PEOPLE, GROUPS, FORMER)},
                LOOKUP_DN: {"objectClass": "person", "sn": "-", "userPassword": LOOKUP_PASSWORD},
                f"cn=policy,{BASE}": policy,
                LOCKING_POLICY: {**policy, "pwdMaxFailure": "3", "pwdLockoutDuration": "3600"},
            }
        )


def escape_rdn(value: str) -> str:
    return re.sub(r'[",+;<>=\\]|\A[ #]| \Z', r"\\\g<0>", value)


def _format_record(record: Mapping[str, Values]) -> str:
    """Returns LDIF (RFC 2849), in which only plain values may be written without Base64."""
    lines = []
    for name, values in record.items():
        for value in [values] if isinstance(values, str) else values:
            data = value.encode() if isinstance(value, str) else value
            is_plain = re.fullmatch(rb"[\w=,.-]+", data)
            text = f" {data.decode()}" if is_plain else f": {base64.b64encode(data).decode()}"
            lines.append(f"{name}:{text}\n")
    return "".join(lines)


def _is_listening(host: str, port: int) -> bool:
    with socket.create_connection((host, port), 10):
        return True
