"""The metrics reference, from the `describe_*!` calls in the sources.

A node exports a metric only after it has recorded a value, so `/metrics` alone would be incomplete.
"""

import re
from dataclasses import dataclass, field
from itertools import groupby
from pathlib import Path

from common import ManualError, page, sentence, table

INTRODUCTION = """\
Each node serves its own metrics in the Prometheus text format at `/metrics`.
Some metrics appear only after their first event, or only on nodes that use the feature.
For Prometheus alert rules and a Grafana dashboard, see [Install](../install.md)."""

CONSTANT = re.compile(r'const (\w+): &str =\s*"(umbel_\w+[a-z])"')
DESCRIPTION = re.compile(
    r'describe_(?P<type>counter|gauge|histogram)!\(\s*(?P<name>[\w:"]+),\s*(?:[\w:]+,\s*)?"(?P<text>(?:[^"\\]|\\.)*)"',
    re.DOTALL,
)
RECORDING = re.compile(
    r'\b(?P<type>counter|gauge|histogram)!\(\s*(?P<name>[\w:"]+)(?P<labels>(?:[^()]|\((?:[^()]|\([^()]*\))*\))*)\)'
)
MENTION = re.compile(r"\b(?P<name>[A-Z][A-Z_]+)\b")


@dataclass
class Metric:
    """A metric as the sources declare it."""

    type: str
    description: str
    labels: set[str] = field(default_factory=set)


def _read(sources: dict[Path, str]) -> dict[str, Metric]:
    constants = [(path, found) for path, text in sources.items() for found in CONSTANT.finditer(text)]

    def resolve(path: Path, call: re.Match[str]) -> str:
        """Return the name of the metric in a macro call, or "" if it is a variable."""
        token = call["name"]
        if token.startswith('"'):
            return token.strip('"')
        name = token.rpartition("::")[2]
        modules = re.findall(rf"(\w+)::(?:\{{[^{{}}]*)?\b{name}\b", sources[path])

        # Several modules have constants of the same name: prefer this file, an imported module, a near metrics.rs.
        def distance(constant: tuple[Path, re.Match[str]]) -> tuple[bool, bool, int, bool, int]:
            other, found = constant
            shared = len(set(other.parents) & set(path.parents))
            offset = abs(found.start() - call.start())
            return other != path, other.stem not in modules, -shared, other.stem != "metrics", offset

        candidates = [one for one in constants if one[1][1] == name]
        return min(candidates, key=distance)[1][2] if candidates else ""

    metrics = {}
    for path, text in sources.items():
        for call in DESCRIPTION.finditer(text):
            if not (name := resolve(path, call)):
                raise ManualError(f"{path}: cannot find the metric name {call['name']}. Use a constant or a literal.")
            metrics[name] = Metric(call["type"], re.sub(r"\\\n\s*", "", call["text"]).replace('\\"', '"'))
    recorded = set()
    helpers: dict[tuple[Path, str], set[frozenset[str]]] = {}
    for path, text in sources.items():
        for call in RECORDING.finditer(text):
            labels = frozenset(re.findall(r'"(\w+)"\s*=>', call["labels"]))
            if (name := resolve(path, call)) in metrics:
                metrics[name].labels |= labels
                recorded.add(name)
            else:
                helpers.setdefault((path, call["type"]), set()).add(labels)
    # A helper function takes the name as a variable. Its labels are known if its file has no other helper of the type.
    for (path, kind), (labels, *others) in helpers.items():
        for mention in [] if others else MENTION.finditer(sources[path]):
            if (name := resolve(path, mention)) in metrics.keys() - recorded and metrics[name].type == kind:
                metrics[name].labels |= labels
    return metrics


def render(sources: dict[Path, str], exported: str) -> str:
    """Return the page. `exported` is a node's `/metrics`, which adds the labels that the sources hide."""
    metrics = _read(sources)
    named = {found[2] for text in sources.values() for found in CONSTANT.finditer(text)}
    named.update(re.findall(r"^# TYPE (\w+)", exported, re.MULTILINE))
    if missing := sorted(named - metrics.keys()):
        raise ManualError(f"These metrics have no description: {', '.join(missing)}. Add a describe_*! call for each.")
    for name, labels in re.findall(r"^(\w+)\{(.*)\}", exported, re.MULTILINE):
        if metric := metrics.get(name) or metrics.get(name.removesuffix("_count")):
            metric.labels.update(re.findall(r'(\w+)="', labels))
    blocks = [INTRODUCTION]
    for group, names in groupby(sorted(metrics), lambda name: name.split("_")[1]):
        rows = []
        for name in names:
            metric = metrics[name]
            text = sentence(metric.description[0].upper() + metric.description[1:])
            rows.append([f"`{name}`", metric.type, ", ".join(f"`{one}`" for one in sorted(metric.labels)), text])
        blocks += [f"## `umbel_{group}`", table(["Metric", "Type", "Labels", "Description"], rows)]
    return page("Metrics", "the `describe_*!` calls in the sources", blocks)
