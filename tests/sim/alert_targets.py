"""Alert targets for a simulated cluster. Only the call of Apprise is replaced."""

from __future__ import annotations

import asyncio
import re
from collections import Counter, defaultdict
from dataclasses import replace
from pathlib import Path

import pytest

from node.app.alerting import delivery
from node.app.alerting.messages import Message
from node.base.config.options import Secret
from tests.sim.world import SimulatedCluster

MAIL, CHAT = "mailto://owner", "json://chat"
ONCE = ["FIRING", "RESOLVED"]


class Targets:
    def __init__(self) -> None:
        self.text = {MAIL: "", CHAT: ""}
        self.attempts: Counter[str] = Counter()
        self.hung: set[str] = set()
        self.response_s = 0.0
        self.error = ""

    async def send(self, url: Secret, message: Message | None) -> str:
        if self.error or message is None:
            return self.error
        self.attempts[url.value] += 1
        if url.value in self.hung:
            await asyncio.sleep(delivery.SEND_TIMEOUT_S)
            return "timed out"
        self.text[url.value] += f"{message.title}\n{message.body}\n"
        await asyncio.sleep(self.response_s)
        return ""

    def history(self, url: str = MAIL) -> defaultdict[str, list[str]]:
        found = defaultdict(list)
        for state, name in re.findall(r"^(FIRING|RESOLVED) (\w+)", self.text[url], re.M):
            found[name].append(state)
        return found

    async def wait_for(self, world: SimulatedCluster, text: str, url: str = MAIL) -> None:
        await world.until(lambda: text in self.text[url], 600)


def install_targets(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Targets:
    found, settings, urls = Targets(), SimulatedCluster.settings, (Secret(MAIL), Secret(CHAT))
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setattr(delivery, "send_message", found.send)
    monkeypatch.setattr(
        SimulatedCluster, "settings", lambda *given: replace(settings(*given), alert_urls=urls)
    )
    return found
