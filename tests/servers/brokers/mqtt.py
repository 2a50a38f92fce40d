"""A real Mosquitto. A destination is a topic, whose messages wait in a subscriber's persistent session."""

from __future__ import annotations

import getpass
import secrets
import time
from typing import Any

from paho.mqtt.client import CallbackAPIVersion, Client, MQTTMessage, MQTTv5
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from paho.mqtt.subscribeoptions import SubscribeOptions

from tests.servers.brokers.base import (
    PASSWORD,
    USER,
    Broker,
    Message,
    format_address,
)
from tests.servers.process import START_S, Servers, find_program, free_port

FORBIDDEN_TOPIC = "forbidden"


class Mosquitto(Broker):
    """`settings` are further lines of the configuration. USER may use every topic except FORBIDDEN_TOPIC."""

    kind = "mqtt"

    def __init__(self, servers: Servers, settings: str = "") -> None:
        super().__init__(servers)
        self.port, self.tls_port = free_port(), free_port()
        self.name = f"mosquitto-{self.port}"
        self.dir = servers.dir / self.name
        self.dir.mkdir()
        self._messages: dict[str, list[Message]] = {}
        servers.run(
            [find_program("mosquitto_passwd"), "-c", "-b", self.dir / "passwords", USER, PASSWORD]
        )
        (self.dir / "acl").write_text(f"user {USER}\ntopic deny {FORBIDDEN_TOPIC}\ntopic #\n")
        config = f"""
            user {getpass.getuser()}
            password_file {self.dir}/passwords
            acl_file {self.dir}/acl
            persistence true
            persistence_location {self.dir}/
            max_queued_messages 0
            set_tcp_nodelay true
            listener {self.port} 127.0.0.1
            listener {self.tls_port} 127.0.0.1
            certfile {servers.tls.crt}
            keyfile {servers.tls.key}
            {settings}
        """
        lines = [line.strip() for line in config.splitlines()]
        self._listeners = [int(line.split()[1]) for line in lines if line.startswith("listener ")]
        (self.dir / "mosquitto.conf").write_text("\n".join(lines))
        self.start()

    def start(self) -> None:
        command = [find_program("mosquitto"), "-c", self.dir / "mosquitto.conf"]
        self.process = self.servers.start(self.name, command)
        self._wait_for_ports(*self._listeners)

    def create(self, destination: str) -> None:
        self.read(destination)

    def read(self, destination: str) -> list[Message]:
        """Resumes the session, and takes its messages up to a marker that it publishes behind them."""
        messages = self._messages.setdefault(destination, [])
        marker_topic, marker = f"markers/{destination}", secrets.token_bytes(8)

        def receive(client: Client, _: Any, message: MQTTMessage) -> None:
            if message.topic != marker_topic:
                flags = {"qos": message.qos, "retain": message.retain}
                messages.append(Message(message.payload, flags | message.properties.json()))
            elif message.payload == marker:
                markers.append(message)

        markers: list[MQTTMessage] = []
        client = Client(CallbackAPIVersion.VERSION2, f"reader-{destination}", protocol=MQTTv5)
        client.username_pw_set(USER, PASSWORD)
        client.on_message = receive
        session = Properties(PacketTypes.CONNECT)
        session.SessionExpiryInterval = 86_400
        client.connect("127.0.0.1", self.port, clean_start=False, properties=session)
        try:
            as_published = SubscribeOptions(qos=2, retainAsPublished=True, retainHandling=2)
            client.subscribe([(destination, as_published), (marker_topic, as_published)])
            end, is_marked = time.monotonic() + START_S, False
            while not markers:
                if client.loop(1) or time.monotonic() > end:
                    raise ConnectionError("Mosquitto did not return the marker")
                if client.is_connected() and not is_marked:
                    is_marked = bool(client.publish(marker_topic, marker, qos=2).mid)
        finally:
            client.disconnect()
        return list(messages)

    def url(self, destination: str, *, tls: bool = False, password: str = PASSWORD) -> str:
        scheme, port = ("mqtts", self.tls_port) if tls else ("mqtt", self.port)
        return f"{format_address(scheme, port, password)}?topic={destination}"

    def minio_variables(self, name: str, destination: str, *, tls: bool = False) -> dict[str, str]:
        scheme, port = ("ssl", self.tls_port) if tls else ("tcp", self.port)
        values = {
            "BROKER": f"{scheme}://127.0.0.1:{port}",
            "TOPIC": destination,
            "QOS": "1",
            "USERNAME": USER,
            "PASSWORD": PASSWORD,
        }
        return self._name_variables(name, values)
