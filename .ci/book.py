#!/usr/bin/env python3
"""The manual's site: mdBook's preprocessor for links into the source, and with `check FOLDER` the check of a built site's links.

The pages link to source files by relative paths, which work in the repository but lead out of the site. Such a link points to
BOOK_SOURCE_URL/PATH if that variable is set. Otherwise it becomes its text, followed by the path.
"""

import json
import os
import posixpath
import re
import sys
from html.parser import HTMLParser
from pathlib import Path
from typing import Any
from urllib.parse import unquote, urlsplit

PARENT_LINK = re.compile(r"\[([^\[\]]+)\]\((\.\./[^)\s]+)\)")


def rewrite_links(text: str, page: str, source_url: str | None) -> str:
    def rewrite(link: re.Match[str]) -> str:
        label, destination = link.groups()
        path = posixpath.normpath(posixpath.join("docs", posixpath.dirname(page), destination))
        if path.startswith("docs/"):
            return link[0]
        if source_url:
            return f"[{label}]({source_url}/{path})"
        return label if label.strip("`") == path else f"{label} (`{path}`)"

    return PARENT_LINK.sub(rewrite, text)


def preprocess(items: list[Any]) -> None:
    for chapter in (item["Chapter"] for item in items if isinstance(item, dict) and "Chapter" in item):
        if chapter["path"]:
            chapter["content"] = rewrite_links(chapter["content"], chapter["path"], os.getenv("BOOK_SOURCE_URL"))
        preprocess(chapter["sub_items"])


class Page(HTMLParser):
    """The anchors and links of one page of the site."""

    def __init__(self, path: Path) -> None:
        super().__init__()
        self.anchors = {""}
        self.links: list[str] = []
        self.feed(path.read_text(encoding="utf-8"))

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        for name, value in attrs:
            if value and name == "id":
                self.anchors.add(value)
            elif value and (tag, name) in [("a", "href"), ("img", "src")]:
                self.links.append(value)


def check(folder: Path) -> None:
    """mdBook derives anchors and file names by rules of its own, so links that work in the repository can still break here."""
    pages = {path: Page(path) for path in folder.rglob("*.html") if path.name not in ["print.html", "404.html"]}
    broken = []
    for path, page in pages.items():
        for link in (link for link in map(urlsplit, page.links) if not link.scheme):
            target = (path.parent / unquote(link.path)).resolve() if link.path else path
            has_anchor = target not in pages or unquote(link.fragment) in pages[target].anchors
            if not (target.is_relative_to(folder) and target.is_file() and has_anchor):
                broken.append(f"{path.relative_to(folder)} links to {link.geturl()}, which is not there")
    if not any(folder.glob("searchindex*")):
        broken.append("the site has no search index")
    if broken:
        sys.exit("\n".join(broken))
    print(f"the links of {len(pages)} pages work")


def main() -> None:
    match sys.argv[1:]:
        case []:
            _context, book = json.load(sys.stdin)
            preprocess(book["items"])
            json.dump(book, sys.stdout)
        case ["supports", _renderer]:
            pass
        case ["check", folder]:
            check(Path(folder).resolve())
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main()
