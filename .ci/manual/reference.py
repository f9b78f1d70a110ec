#!/usr/bin/env python3
"""Generate the pages in docs/reference from an umbel binary and the sources."""

import argparse
import difflib
import json
import sys
from pathlib import Path

import cli
import metrics
import topics
from common import ROOT, ManualError, dev_node, http_get, server_sources
from openapi import Api


def generate(binary: Path) -> dict[str, str]:
    """Return the text of each page by its file name."""
    with dev_node(binary) as (url, _):
        api = Api(json.loads(http_get(f"{url}/api/openapi.json")))
        exported = http_get(f"{url}/metrics")
    sources = server_sources()
    return {
        "http-api.md": api.render_operations(),
        "http-schemas.md": api.render_schemas(),
        "resources.md": api.render_resources(),
        **cli.render(binary),
        "metrics.md": metrics.render(sources, exported),
        "topics.md": topics.render(sources),
    }


def main() -> None:
    """Write or check the pages."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--check", action="store_true", help="change nothing, and fail if a page is out of date")
    arguments = parser.parse_args()
    differences: list[str] = []
    for name, text in generate(arguments.binary.resolve()).items():
        path = ROOT / "docs/reference" / name
        if arguments.check:
            current = path.read_text() if path.exists() else ""
            differences += difflib.unified_diff(current.splitlines(True), text.splitlines(True), name, name, n=0)
        else:
            path.write_text(text)
    if differences:
        raise ManualError("".join(differences) + "docs/reference is out of date. Run .ci/fix.")


if __name__ == "__main__":
    try:
        main()
    except ManualError as error:
        sys.exit(str(error))
