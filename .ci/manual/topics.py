"""The MQTT topic reference, from topics.toml. The Rust sources decide whether that file is correct."""

import json
import re
from fnmatch import fnmatchcase
from pathlib import Path

import tomllib
from common import ROOT, ManualError, page, table

INTRODUCTION = """\
This page lists the MQTT topics that have a meaning in Umbel. Clients can use any other topic that their
[policy](../policies.md) allows. [Profiles](../profiles.md) add topics for third-party devices.

Levels in capitals are placeholders. `ID` is the device ID, which is also its MQTT client ID.
The column "Default policy" shows what the built-in policy lets a device do on its own topics."""

TOPIC_LITERAL = re.compile(r'"((?:\$aws|\$SYS|umbel/devices)/[^"\s]*)"')


def _allowed(topic: str, publisher: str) -> str:
    policy = (ROOT / "core/src/policy/device.json").read_text().replace("${iot:Connection.Thing.ThingName}", "ID")

    def listed(value: str | list[str]) -> list[str]:
        return [value] if isinstance(value, str) else value

    def allows(action: str, resource: str) -> bool:
        return any(
            action in listed(statement["Action"]) and fnmatchcase(resource, pattern)
            for statement in json.loads(policy)["Statement"]
            for pattern in listed(statement["Resource"])
        )

    actions = []
    if "Device" in publisher and allows("iot:Publish", f"topic/{topic}"):
        actions.append("publish")
    if publisher != "Device" and allows("iot:Subscribe", f"topicfilter/{topic}"):
        actions.append("subscribe")
    return ", ".join(actions) or "none"


def _begins(literal: str, topic: str) -> bool:
    """Return whether a literal or format string from the sources can be the beginning of a documented topic."""
    levels = re.sub(r"\{\w*\}|[+#]", "*", literal.rstrip("/")).split("/")
    documented = topic.split("/")
    return len(levels) <= len(documented) and all(
        fnmatchcase(theirs, ours) or theirs.isupper() for ours, theirs in zip(levels, documented, strict=False)
    )


def _check(topics: list[str], sources: dict[Path, str]) -> None:
    words = {word for text in sources.values() for word in re.findall(r'(?<=["/])[\w$-]+(?=["/{])', text)}
    for topic in topics:
        for level in topic.split("/"):
            if (fixed := re.sub(r"(?<![^-])[A-Z]+$", "", level)) and fixed not in words:
                raise ManualError(f"topics.toml has {topic}, but no string in the sources has the level {fixed!r}.")
    for path, text in sources.items():
        # Simulated devices only use topics.
        for literal in [] if path.is_relative_to(ROOT / "node/src/dev") else TOPIC_LITERAL.findall(text):
            if not any(_begins(literal, topic) for topic in topics):
                raise ManualError(f"{path} uses the topic {literal}. Add it to .ci/manual/topics.toml.")


def render(sources: dict[Path, str]) -> str:
    """Return the page."""
    sections = tomllib.loads(Path(__file__).with_suffix(".toml").read_text())["section"]
    _check([row[0] for section in sections for row in section["rows"]], sources)
    blocks = [INTRODUCTION]
    for section in sections:
        rows = ([f"`{topic}`", sender, _allowed(topic, sender), text] for topic, sender, text in section["rows"])
        header = ["Topic", "Publisher", "Default policy", "Description"]
        blocks += [f"## {section['title']}", section.get("text", ""), table(header, rows)]
    return page("MQTT topics", "`.ci/manual/topics.toml`", blocks)
