#!/usr/bin/env python3
"""An mdBook preprocessor that adds the files outside docs/ that the manual links to.

The README and the table of contents come first. Other files, such as example configurations, become an appendix.
With `--check DIRECTORY`, checks the links of the built site instead.
"""

import html
import json
import os
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import unquote, urlsplit

from common import ROOT

DOCS = ROOT / "docs"
README = ROOT / "README.md"
SUMMARY = DOCS / "SUMMARY.md"
Json = dict[str, Any]


def _page(file: Path) -> Path:
    """Return where a file of the repository is in the book."""
    if file == SUMMARY:  # mdBook renders it only as the sidebar, which has no anchors.
        return DOCS / "contents.md"
    if file.is_relative_to(DOCS):
        return file
    name = "-".join(file.relative_to(ROOT).parts).removesuffix(".md").lstrip(".")
    return DOCS / ("index.md" if file == README else f"repository/{name}.md")


def _markdown(file: Path) -> str:
    if file.suffix == ".md":
        return file.read_text()
    files = sorted(file.iterdir()) if file.is_dir() else [file]
    return "\n".join(
        f"# `{one.relative_to(ROOT)}`\n\n`````{one.suffix[1:]}\n{one.read_text()}\n`````\n"
        for one in files
        if one.is_file()
    )


def _chapters(items: list[Any]) -> Iterator[Json]:
    for item in items:
        if isinstance(item, dict) and "Chapter" in item:
            yield item["Chapter"]
            yield from _chapters(item["Chapter"]["sub_items"])


def preprocess(book: Json) -> None:
    """Add the linked files to the book, and point the links at them."""
    outside = [README, SUMMARY]
    titles = {README: "Introduction", SUMMARY: "Contents"}

    def relink(text: str, file: Path) -> str:
        def replace(found: re.Match[str]) -> str:
            target = (file.parent / found[1]).resolve()
            if not target.is_relative_to(DOCS) and target not in outside:
                outside.append(target)
            return f"]({os.path.relpath(_page(target), _page(file).parent)}"

        return re.sub(r"\]\(([\w./-]+)(?=[#)])", replace, text)

    for chapter in _chapters(book["items"]):
        chapter["content"] = relink(chapter["content"], DOCS / chapter["path"])
    added = []
    for file in outside:  # Grows while the loop finds further links.
        text = _markdown(file)
        chapter = {
            "name": titles.get(file, str(file.relative_to(ROOT))),
            "content": relink(text, file) if file.suffix == ".md" else text,
            "path": str(_page(file).relative_to(DOCS)),
            "sub_items": [],
            "parent_names": [],
        }
        added.append({"Chapter": chapter})
    book["items"] = [*added[:2], *book["items"], {"PartTitle": "Files from the repository"}, *added[2:]]


def check(site: Path) -> Iterator[str]:
    """Yield the pages that the site lacks, and its broken links."""
    pages = {path: path.read_text() for path in site.rglob("*.html") if path.name not in ("print.html", "404.html")}
    for source in DOCS.rglob("*.md"):
        if source.name != "SUMMARY.md" and site / source.relative_to(DOCS).with_suffix(".html") not in pages:
            yield f"{source.relative_to(ROOT)} is not in docs/SUMMARY.md"
    anchors = {path: set(re.findall(r'\bid="([^"]*)"', text)) for path, text in pages.items()}
    for path, text in pages.items():
        for link in sorted(set(re.findall(r'<(?:a|img) [^>]*?(?:href|src)="([^"]*)"', text))):
            url = urlsplit(html.unescape(link))
            target = (path.parent / unquote(url.path)).resolve() if url.path else path
            if not url.scheme and (
                not target.exists() or (url.fragment and url.fragment not in anchors.get(target, ()))
            ):
                yield f"{path.relative_to(site)}: broken link {link}"


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["supports", _]:
            pass
        case ["--check", directory]:
            sys.exit("\n".join(check(Path(directory).resolve())) or 0)
        case _:
            _, book = json.load(sys.stdin)
            preprocess(book)
            json.dump(book, sys.stdout)
