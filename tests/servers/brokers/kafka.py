"""A real Kafka with one process, which is both broker and controller."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from aiokafka import AIOKafkaConsumer, TopicPartition
from aiokafka.conn import create_conn
from aiokafka.protocol.admin import CreateAclsRequest, CreateTopicsRequest
from aiokafka.protocol.offset import OffsetRequest

from tests.servers.brokers.base import (
    PASSWORD,
    USER,
    Broker,
    Message,
    format_address,
    run_in_thread,
)
from tests.servers.process import (
    ROOT,
    Servers,
    find_system_program,
    free_port,
    report_missing,
    until,
)

PARTITIONS = 3
STRANGER = "stranger"  # has PASSWORD, and no permission
_HOME = ROOT / "var/tools/kafka"
# These reduce the CPU time of a start.
_JVM_FLAGS = (
    "-Xms256m",
    "-Xmx512m",
    "-XX:+UseSerialGC",
    "-XX:TieredStopAtLevel=1",
    "-XX:-UsePerfData",
    "-XX:+UnlockDiagnosticVMOptions",
    "-XX:-BytecodeVerificationRemote",
    "-Djava.net.preferIPv4Stack=true",
    "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
)


class Kafka(Broker):
    """Besides the two ports with SASL, `open_port` needs no login, and `certificate_port` a client certificate."""

    kind = "kafka"

    def __init__(self, servers: Servers) -> None:
        super().__init__(servers)
        if not (_HOME / "installed-for").exists():
            report_missing("Kafka")
        self.port, self.tls_port, self.open_port, self.certificate_port, self._controller_port = (
            free_port() for _ in range(5)
        )
        self.name = f"kafka-{self.port}"
        self.dir = servers.dir / self.name
        self.dir.mkdir()
        self._java = [
            *(find_system_program("java"), *_JVM_FLAGS, f"-Djava.io.tmpdir={self.dir}"),
            *("-cp", _HOME / "lib/*"),
        ]
        self.settings = self._default_settings()  # a change takes effect at the next start
        users = [
            f"--add-scram=SCRAM-SHA-{bits}=[name={USER},password={PASSWORD}]" for bits in (256, 512)
        ]
        options = ["--cluster-id", "holdfast-test-clusterA", "--config", self._write_settings()]
        servers.run([*self._java, "kafka.tools.StorageTool", "format", *options, *users])
        self._topics: list[str] = []
        self.start()

    def _default_settings(self) -> dict[str, Any]:
        tls, keystore = self.servers.tls, self.dir / "keystore.pem"
        keystore.write_text(Path(tls.key).read_text() + Path(tls.crt).read_text())
        ports = {
            "SASL_PLAINTEXT": self.port,
            "SASL_SSL": self.tls_port,
            "PLAINTEXT": self.open_port,
            "SSL": self.certificate_port,
            "CONTROLLER": self._controller_port,
        }
        settings = {
            "process.roles": "broker,controller",
            "node.id": 1,
            "log.dirs": self.dir / "data",
            "listeners": ",".join(f"{name}://127.0.0.1:{port}" for name, port in ports.items()),
            "listener.security.protocol.map": ",".join(
                f"{name}:{name.replace('CONTROLLER', 'PLAINTEXT')}" for name in ports
            ),
            "controller.listener.names": "CONTROLLER",
            "controller.quorum.voters": f"1@127.0.0.1:{self._controller_port}",
            "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512",
            "ssl.keystore.type": "PEM",
            "ssl.keystore.location": keystore,
            "ssl.truststore.type": "PEM",
            "ssl.truststore.location": tls.ca,
            "listener.name.ssl.ssl.client.auth": "required",
            "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "super.users": f"User:ANONYMOUS;User:{USER};User:CN=127.0.0.1",
            "auto.create.topics.enable": "false",
            "num.network.threads": 1,
            "num.io.threads": 2,
            "background.threads": 2,
            "log.cleaner.dedupe.buffer.size": 2 << 20,
            "log.index.size.max.bytes": 1 << 16,
            "broker.heartbeat.interval.ms": 500,  # a start waits for several heartbeats
        }
        module = "org.apache.kafka.common.security"
        users = f'user_{USER}="{PASSWORD}" user_{STRANGER}="{PASSWORD}"'
        for listener in ("listener.name.sasl_plaintext", "listener.name.sasl_ssl"):
            settings[f"{listener}.plain.sasl.jaas.config"] = (
                f"{module}.plain.PlainLoginModule required {users};"
            )
            for bits in (256, 512):
                settings[f"{listener}.scram-sha-{bits}.sasl.jaas.config"] = (
                    f"{module}.scram.ScramLoginModule required;"
                )
        return settings

    def _write_settings(self) -> Path:
        path = self.dir / "server.properties"
        path.write_text("".join(f"{name}={value}\n" for name, value in self.settings.items()))
        return path

    def start(self) -> None:
        command = [*self._java, "kafka.Kafka", self._write_settings()]
        self.process = self.servers.start(self.name, command)
        self._wait_for_ports(self.port, self.tls_port, self.certificate_port, self.open_port)
        for topic in self._topics:
            self._wait_for_leader(topic)

    def create(self, destination: str, settings: dict[str, str] | None = None) -> None:
        topic = (destination, PARTITIONS, 1, [], list((settings or {}).items()))
        response = run_in_thread(self._request(CreateTopicsRequest([topic], 60_000, False)))
        assert response.topic_errors[0][1] == 0, response
        self._topics.append(destination)
        self._wait_for_leader(destination)

    def allow_stranger(self, topic: str, operation: str) -> None:
        """The permission takes effect a moment after this returns."""
        of_topic, literal, allow, code = 2, 3, 3, {"write": 4, "describe": 8}[operation]
        rule = CreateAclsRequest(of_topic, topic, literal, f"User:{STRANGER}", "*", code, allow)
        response = run_in_thread(self._request(rule))
        assert response.creation_responses[0][0] == 0, response

    def _wait_for_leader(self, topic: str) -> None:
        until(
            f"the leader of {topic}", lambda: run_in_thread(self._end_offsets(topic)), step_s=0.02
        )

    async def _request(self, request: Any) -> Any:
        connection = await create_conn("127.0.0.1", self.open_port)
        try:
            return await connection.send(request)
        finally:
            await connection.close()

    async def _end_offsets(self, topic: str) -> dict[int, int]:
        """Returns nothing unless the broker leads every partition."""
        latest = [(partition, -1) for partition in range(PARTITIONS)]
        found = (await self._request(OffsetRequest(-1, 0, [(topic, latest)]))).topics[0][1]
        return {} if any(each[1] for each in found) else {each[0]: each[3] for each in found}

    def read(self, destination: str) -> list[Message]:
        """The property "key" is text."""
        return [
            Message(record.value, {"key": record.key.decode(), **dict(record.headers)})
            for record in self.records(destination)
        ]

    def records(self, topic: str) -> list[Any]:
        return run_in_thread(self._consume(topic))

    async def _consume(self, topic: str) -> list[Any]:
        records: list[Any] = []
        if count := sum((await self._end_offsets(topic)).values()):
            async with AIOKafkaConsumer(
                bootstrap_servers=f"127.0.0.1:{self.open_port}",
                auto_offset_reset="earliest",
                fetch_max_wait_ms=10,
            ) as consumer:
                consumer.assign([TopicPartition(topic, each) for each in range(PARTITIONS)])
                while len(records) < count:
                    for batch in (await consumer.getmany(timeout_ms=1000)).values():
                        records += batch
        return sorted(records, key=lambda record: (record.partition, record.offset))

    def url(self, destination: str, *, tls: bool = False, password: str = PASSWORD) -> str:
        scheme, port = ("kafka+tls", self.tls_port) if tls else ("kafka", self.port)
        return f"{format_address(scheme, port, password)}?topic={destination}"

    def minio_variables(self, name: str, destination: str, *, tls: bool = False) -> dict[str, str]:
        values = {
            "BROKERS": f"127.0.0.1:{self.tls_port if tls else self.port}",
            "TOPIC": destination,
            "SASL": "on",
            "SASL_USERNAME": USER,
            "SASL_PASSWORD": PASSWORD,
            "TLS": "on" if tls else "off",
        }
        return self._name_variables(name, values)
