"""A real rsyslog with its default message size, which writes each message that it receives as one line."""

from __future__ import annotations

import socket
from typing import NamedTuple

from tests.servers.process import Servers, find_program, free_port, stop


class Message(NamedTuple):
    facility: str
    application: str
    message_id: str
    text: str


class Rsyslog:
    """An rsyslog server. `url` is a value for HOLDFAST_AUDIT, and `module` is its TCP input, imtcp or imptcp."""

    def __init__(self, servers: Servers, module: str = "imtcp") -> None:
        self.servers, self.port = servers, free_port()
        self.name, self.url = f"rsyslog-{self.port}", f"syslog://127.0.0.1:{self.port}"
        self._output = servers.dir / f"{self.name}.messages"
        self._output.touch()
        self._config = servers.dir / f"{self.name}.conf"
        self._config.write_text(
            f'module(load="{module}")\n'
            f'input(type="{module}" address="127.0.0.1" port="{self.port}" ruleset="audit")\n'
            'template(name="t" type="string" string="%syslogfacility%|%app-name%|%msgid%|%msg%\\n")\n'
            f'ruleset(name="audit") {{ action(type="omfile" file="{self._output}" template="t") }}\n'
            'action(type="omfile" file="/dev/stderr")\n'
        )
        self.start()

    def start(self) -> None:
        command = [find_program("rsyslogd"), "-n", "-f", self._config, "-i", "NONE"]
        self.process = self.servers.start(self.name, command)
        self.servers.wait(self.name, self.process, self._listens)

    def stop(self) -> None:
        stop(self.process)

    def messages(self) -> list[Message]:
        *lines, _unfinished = self._output.read_bytes().split(b"\n")
        return [Message(*line.decode(errors="replace").split("|", 3)) for line in lines]

    def _listens(self) -> bool:
        socket.create_connection(("127.0.0.1", self.port), timeout=10).close()
        return True
