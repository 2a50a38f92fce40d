"""A real RabbitMQ, with an Erlang port mapper of its own."""

from __future__ import annotations

import json
import secrets
from collections.abc import Awaitable, Callable
from typing import Any
from urllib.parse import quote

import aiormq

from tests.servers.brokers.base import (
    PASSWORD,
    USER,
    Broker,
    Message,
    format_address,
    is_listening,
    run_in_thread,
)
from tests.servers.process import ROOT, Servers, free_port, report_missing

OTHER_HOST = "other/host"  # a second virtual host
STRANGER = "stranger"  # has PASSWORD, and may only connect
_HOME = ROOT / "var/tools/rabbitmq"
# One scheduler of each type, no busy waiting, and small tables.
_VM_FLAGS = (
    "+S 1:1 +SDcpu 1:1 +SDio 2 +sbwt none +sbwtdcpu none +sbwtdio none +P 32768 +Q 4096 +pc unicode "
    "-noinput -start_epmd false -kernel inet_dist_use_interface {127,0,0,1}"
)


class RabbitMq(Broker):
    """A destination is a durable direct exchange, and a queue and routing key of the same name.

    The TLS port also accepts the tests' certificate instead of a password.
    """

    kind = "amqp"

    def __init__(self, servers: Servers) -> None:
        super().__init__(servers)
        if not (_HOME / "installed-for").exists():
            report_missing("RabbitMQ")
        self.port, self.tls_port, self._mapper_port, self._erlang_port = (
            free_port() for _ in range(4)
        )
        self.name = f"rabbitmq-{self.port}"
        self.dir = servers.dir / self.name
        self.dir.mkdir()
        self._cookie = secrets.token_hex()
        self._received: dict[tuple[str, str], list[Message]] = {}
        self._write_settings()
        # Erlang would start it as a daemon, which would outlive the test.
        command = [_HOME / "bin/epmd", "-address", "127.0.0.1", "-port", self._mapper_port]
        mapper = servers.start(f"{self.name}-epmd", command)
        servers.wait(f"{self.name}-epmd", mapper, lambda: is_listening(self._mapper_port))
        self.start()

    def _write_settings(self) -> None:
        tls = self.servers.tls
        grants = [
            (USER, "/", ".*"),
            (USER, OTHER_HOST, ".*"),
            ("127.0.0.1", "/", ".*"),  # the name in the certificate
            (STRANGER, "/", "^$"),
        ]
        definitions = {
            "vhosts": [{"name": "/"}, {"name": OTHER_HOST}],
            "users": [
                {"name": name, "password": PASSWORD, "tags": []}
                for name in (USER, "127.0.0.1", STRANGER)
            ],
            "permissions": [
                {"user": user, "vhost": host, "configure": names, "write": names, "read": names}
                for user, host, names in grants
            ],
        }
        (self.dir / "definitions.json").write_text(json.dumps(definitions))
        (self.dir / "plugins").write_text("[rabbitmq_auth_mechanism_ssl].")
        # Erlang's format, because translating rabbitmq.conf takes CPU time at every start.
        (self.dir / "advanced.config").write_text(f"""[{{rabbit, [
            {{tcp_listeners, [{{"127.0.0.1", {self.port}}}]}},
            {{ssl_listeners, [{{"127.0.0.1", {self.tls_port}}}]}},
            {{ssl_options, [
                {{cacertfile, "{tls.ca}"}}, {{certfile, "{tls.crt}"}}, {{keyfile, "{tls.key}"}},
                {{verify, verify_peer}}, {{fail_if_no_peer_cert, false}}
            ]}},
            {{auth_mechanisms, ['PLAIN', 'EXTERNAL']}},
            {{ssl_cert_login_from, common_name}},
            {{load_definitions, "{self.dir}/definitions.json"}},
            {{handshake_timeout, 60000}},
            {{ssl_handshake_timeout, 60000}},
            {{max_message_size, 1048576}}
        ]}}].""")

    def start(self) -> None:
        self.process = self.servers.start(
            self.name,
            [_HOME / "lib/rabbitmq/sbin/rabbitmq-server"],
            PATH=f"{_HOME}/bin:{self.servers.env['PATH']}",
            ERL_EPMD_ADDRESS="127.0.0.1",
            ERL_EPMD_PORT=self._mapper_port,
            RABBITMQ_ALLOW_INPUT=1,  # the script then becomes the VM, so signals reach the VM
            RABBITMQ_SERVER_ERL_ARGS=f"{_VM_FLAGS} -setcookie {self._cookie}",
            RABBITMQ_NODENAME="rabbit@localhost",
            RABBITMQ_DIST_PORT=self._erlang_port,
            RABBITMQ_CONF_ENV_FILE=self.dir / "absent",
            RABBITMQ_CONFIG_FILE=self.dir / "absent",
            RABBITMQ_ADVANCED_CONFIG_FILE=self.dir / "advanced.config",
            RABBITMQ_ENABLED_PLUGINS_FILE=self.dir / "plugins",
            RABBITMQ_MNESIA_BASE=self.dir / "data",
            RABBITMQ_LOG_BASE=self.dir,
            RABBITMQ_LOGS="-",
        )
        self._wait_for_ports(self.port, self.tls_port)

    def call(self, function: str) -> str:
        """Calls "MODULE FUNCTION [ARGUMENTS]" in the server, as rabbitmqctl does with a VM of its own."""
        program = _HOME / "lib/erlang/bin/erl_call"
        options = ["-address", f"127.0.0.1:{self._erlang_port}", "-c", self._cookie]
        return self.servers.run([program, *options, "-R", "-a", function]).stdout

    def on_channel(self, work: Callable[[Any], Awaitable[Any]], host: str = "/") -> Any:
        async def run() -> Any:
            url = f"{self._address()}/{quote(host, safe='')}"
            async with aiormq.connect(url) as connection:
                return await work(await connection.channel())

        return run_in_thread(run())

    def create(
        self, destination: str, arguments: dict[str, Any] | None = None, host: str = "/"
    ) -> None:
        async def declare(channel: Any) -> None:
            await channel.exchange_declare(destination, exchange_type="direct", durable=True)
            await channel.queue_declare(destination, durable=True, arguments=arguments)
            await channel.queue_bind(destination, destination, destination)

        self.on_channel(declare, host)

    def read(self, destination: str, host: str = "/") -> list[Message]:
        """Empties the queue. The properties are the headers, "content_type" and "delivery_mode"."""
        received = self._received.setdefault((host, destination), [])

        async def drain(channel: Any) -> None:
            while (message := await channel.basic_get(destination, no_ack=True)).body:
                found = message.header.properties
                basic = {"content_type": found.content_type, "delivery_mode": found.delivery_mode}
                received.append(Message(message.body, {**(found.headers or {}), **basic}))

        self.on_channel(drain, host)
        return list(received)

    def _address(self, *, tls: bool = False, password: str = PASSWORD) -> str:
        scheme, port = ("amqps", self.tls_port) if tls else ("amqp", self.port)
        return format_address(scheme, port, password)

    def url(self, destination: str, *, tls: bool = False, password: str = PASSWORD) -> str:
        address = self._address(tls=tls, password=password)
        return f"{address}?exchange={destination}&routing_key={destination}"

    def minio_variables(self, name: str, destination: str, *, tls: bool = False) -> dict[str, str]:
        values = {
            "URL": self._address(tls=tls),
            "EXCHANGE": destination,
            "EXCHANGE_TYPE": "direct",
            "ROUTING_KEY": destination,
            "DURABLE": "on",
            "DELIVERY_MODE": "2",
        }
        return self._name_variables(name, values)
