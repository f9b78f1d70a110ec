"""The command-line reference, from `--help`."""

import re
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from common import TIMEOUT_SECONDS, link, page, prose, sentence, table

INTRODUCTION = """\
This page links to every command of `umbel`. `umbel COMMAND --help` prints the same text.
A subcommand also accepts the global options of its parent, such as `--server` for `umbel ctl`."""
INDEX_PAGE = "cli.md"
# The group of the commands beside `umbel ctl`, which have no heading in the help.
SETUP_GROUP = "Server and setup"


@dataclass
class Command:
    """The parsed help of one command."""

    name: str
    about: str
    usage: str
    options: dict[str, str] = field(default_factory=dict)
    subcommands: dict[str, "Command"] = field(default_factory=dict)
    # The heading under which the help lists each subcommand, if it has headings.
    groups: dict[str, str] = field(default_factory=dict)
    spellings: dict[str, str] = field(default_factory=dict)
    other_sections: list[str] = field(default_factory=list)


def _groups(listing: str) -> dict[str, str]:
    return {
        name: heading.capitalize()
        for heading, entries in re.findall(r"^ ([A-Z][A-Z ]*)((?:\n  .*)+)", listing, re.MULTILINE)
        for name in re.findall(r"^  (\S+)", entries, re.MULTILINE)
    }


def read(binary: Path, words: tuple[str, ...] = ("umbel",)) -> Command:
    """Parse the help of a command and of all its subcommands."""
    # The environment is empty because the help shows the values of variables.
    text = subprocess.check_output([*words, "--help"], executable=binary, env={}, text=True, timeout=TIMEOUT_SECONDS)
    about, rest = text.split("Usage: ", 1)
    usage, *sections = re.split(r"\n\n(?=\S)", rest)
    command = Command(" ".join(words), about.strip(), re.sub(r"\n +", "\n", usage.strip()))
    for section in sections:
        body = section.partition("\n")[2]
        if re.match(r" {2,6}[-<\[]", body):
            for entry in re.split(r"\n(?= {2,6}[-<\[])", body):
                name, *description = re.split(r"\s{2,}", entry.strip(), maxsplit=1)
                if not name.endswith("--help"):
                    command.options[name] = "".join(description)
        elif names := re.findall(r"^  ([a-z][a-z0-9-]*)  ", body, re.MULTILINE):
            command.spellings = dict(re.findall(r"^  (\S+) +See `(.*)`$", body, re.MULTILINE))
            current = [name for name in names if name not in command.spellings]
            command.subcommands |= {name: read(binary, (*words, name)) for name in current}
            command.groups |= _groups(body)
        else:
            command.other_sections.append(section.strip())
    return command


def _describe(text: str) -> str:
    text = re.sub(r"^\s*- ([\w-]+): +(.*)", r"`\1` (\2)", text, flags=re.MULTILINE)
    text = re.sub(r"\)\n`", "), `", text)
    labels = {"env": "Environment variable"}
    parts = re.split(r"\n\s*\n|\[(env|default|alias|aliases|possible values): ([^\]]*?)=?\]", text)
    sentences = [sentence(part) for part in parts[::3]]
    for label, value in zip(parts[1::3], parts[2::3], strict=True):
        if label:
            values = ", ".join(f"`{one}`" for one in value.split(", "))
            sentences.append(f"{labels.get(label, label.capitalize())}: {values}.")
    return " ".join(filter(None, sentences))


def _file_name(group: str) -> str:
    return f"cli-{group.lower().replace(' ', '-')}.md"


def _section(command: Command, inherited: dict[str, str], heading: str) -> Iterator[str]:
    """Yield the description of one command, with links to its subcommands."""
    yield f"{heading} {command.name}"
    yield from map(sentence, command.about.split("\n\n"))
    yield f"```text\n{command.usage}\n```"

    own = {name: text for name, text in command.options.items() if inherited.get(name) != text}
    yield table(["Argument", "Description"], ([f"`{name}`", _describe(text)] for name, text in own.items()))

    rows = []
    for name, child in command.subcommands.items():
        target = _file_name(command.groups[name]) if name in command.groups else ""
        rows.append([link(child.name, target), prose(child.about.split("\n\n")[0])])
    yield table(["Command", "Description"], rows)
    yield table(["Other spelling", "See"], ([f"`{old}`", f"`{new}`"] for old, new in command.spellings.items()))
    yield from (f"```text\n{section}\n```" for section in command.other_sections)


def render(binary: Path) -> dict[str, str]:
    """Return the index and one page for each command group, by file name."""
    root = read(binary)
    root.groups = {name: SETUP_GROUP for name in root.subcommands if name != "ctl"}
    index = [INTRODUCTION]
    groups: dict[str, list[str]] = {}

    def add(command: Command, inherited: dict[str, str], blocks: list[str], heading: str) -> None:
        blocks.extend(_section(command, inherited, heading))

        # A noun can repeat the options of its default verb. Only those that every verb has are inherited.
        children = command.subcommands.values()
        shared = {name: text for name, text in command.options.items() if all(name in one.options for one in children)}
        for name, child in command.subcommands.items():
            if group := command.groups.get(name):
                introduction = f"For the global options and the other commands, see {link(command.name, INDEX_PAGE)}."
                add(child, inherited | shared, groups.setdefault(group, [introduction]), "##")
            else:
                add(child, inherited | shared, blocks, "###")

    add(root, {}, index, "##")
    source = "`umbel --help`"
    pages = {_file_name(group): page(f"CLI: {group}", source, blocks) for group, blocks in groups.items()}
    return {INDEX_PAGE: page("Command-line reference", source, index), **pages}
