"""Creates the connection to a broker with the adapter of its kind."""

from __future__ import annotations

import importlib
import ssl

from node.base.config.broker_requirements import describe_missing_requirement
from node.base.config.brokers import BrokerConfig
from node.runtime.brokers.connection import BrokerConnection, BrokerError
from node.runtime.interfaces import CpuExecutor
from node.runtime.network.verification import create_verifying_context


async def create_connection(config: BrokerConfig, threads: CpuExecutor) -> BrokerConnection:
    """Returns a connection that is not open yet. Files are read each time, so a renewed certificate is used."""
    adapter, tls = await threads.run(_load, config)
    return adapter(config, tls)


def _load(config: BrokerConfig) -> tuple[type[BrokerConnection], ssl.SSLContext | None]:
    """Runs in a thread, because an import takes long enough to delay heartbeats."""
    if missing := describe_missing_requirement(config):
        raise BrokerError(missing)
    module = importlib.import_module(f"node.runtime.brokers.{config.kind}")
    adapter = getattr(module, f"{config.kind.capitalize()}Connection")
    return adapter, create_tls_context(config)


def create_tls_context(config: BrokerConfig) -> ssl.SSLContext | None:
    if not config.uses_tls:
        return None
    options = config.options
    try:
        context = create_verifying_context(options["ca_file"] or None)
    except ssl.SSLError:
        raise BrokerError("has a ca_file that is not a certificate in PEM format") from None
    if not config.is_on("verify"):
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    try:
        if options["cert_file"]:  # without a password, OpenSSL would ask for one at the terminal
            context.load_cert_chain(options["cert_file"], options["key_file"] or None, "")
    except ssl.SSLError:
        raise BrokerError(
            "has a cert_file and key_file that are not a certificate and its unencrypted key in PEM format"
        ) from None
    return context
