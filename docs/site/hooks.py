"""Makes a site of pages that are written for a repository browser, and checks the result. mkdocs.yml loads this file."""

import json
import logging
import os
import re
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit

from mkdocs.structure.files import File

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
RELATIVE_LINK = re.compile(r"(?<=\]\()[^)#:\s]+(?=[)#])")
MOVED_ROW = re.compile(r"^\| `([^`#]+)\.md(#[^`]+)?` \| \[.*?\]\((.*?)\)", re.M)
REDIRECT = """<!doctype html>
<meta charset="utf-8">
<title>This page has moved</title>
<script>const moved = {targets}; location.replace(moved[location.hash] || moved[""] + location.hash)</script>
<p>This page has <a href="{page}">moved</a>. See also the <a href="moved.html">table of moved pages</a>.
"""

log = logging.getLogger("mkdocs.hooks")  # a warning fails a strict build


def on_config(config):
    # A repository browser keeps repeated hyphens in an anchor, and Python-Markdown would not.
    config.mdx_configs["toc"]["slugify"] = lambda text, _: re.sub(r"[^\w -]", "", text.lower()).replace(" ", "-")


def place(path):
    """Returns where a file of the repository is among the site's sources."""
    if path.is_relative_to(DOCS):
        return str(path.relative_to(DOCS))
    # Browsers show a .txt, but download a .go or a .yml.
    return f"repository/{path.relative_to(ROOT)}" + ("" if path.suffix in (".md", ".json") else ".txt")


def on_files(files, config):
    """Leaves out the manual's tools, and adds the files outside docs/ that links lead to."""
    for file in list(files):
        if file.src_uri.startswith(("check/", "site/")):
            files.remove(file)
    unread = [Path(file.abs_src_path) for file in files.documentation_pages()]
    while unread:
        page = unread.pop()
        for link in RELATIVE_LINK.findall(page.read_text("utf-8")):
            target = (page.parent / link).resolve()
            if target.is_file() and place(target) not in files:
                file = File(place(target), config.docs_dir, config.site_dir, config.use_directory_urls)
                file.abs_src_path = str(target)
                files.append(file)
                if file.is_documentation_page():
                    unread.append(target)


def on_page_markdown(markdown, page, **_):
    def relink(match):
        target = (Path(page.file.abs_src_path).parent / match[0]).resolve()
        return os.path.relpath(place(target), Path(page.file.src_uri).parent) if target.is_file() else match[0]

    return "\n".join(indent_lists(RELATIVE_LINK.sub(relink, markdown).splitlines()))


def indent_lists(lines):
    """Indents the content of a list item by four spaces, which Python-Markdown needs, instead of its marker's width."""
    margins, fenced, in_later_block = [0], False, False
    previous = ""
    for line in lines:
        text = line.lstrip(" ")
        indent = len(line) - len(text)
        while text and indent < margins[-1]:
            margins.pop()
        marker = not fenced and re.match(r"(-|\d+\.) ", text)
        if marker and in_later_block:
            yield ""  # or the item would continue the last paragraph of the item before it
        yield "    " * (len(margins) - 1) + line[margins[-1]:]
        in_later_block = not marker and len(margins) > 1 and (in_later_block or not previous)
        if marker:
            margins.append(indent + marker.end())
        fenced ^= text.startswith("```")
        previous = text


def on_page_content(html, **_):
    """Links each picture to itself, so that it can be enlarged on a phone."""
    return re.sub(r'(?<=<p>)<img [^>]*src="([^"]+)"[^>]*>', r'<a href="\1">\g<0></a>', html)


def on_post_build(config):
    site = Path(config.site_dir).resolve()
    write_redirects(site)
    write_search_for_folders(site)
    for problem in broken_links(site):
        log.warning(problem)


def write_redirects(site):
    """Leads from each old page and section of moved.md to the first link in its row."""
    pages = {}
    for old, anchor, new in MOVED_ROW.findall((DOCS / "moved.md").read_text("utf-8")):
        pages.setdefault(old, {})[anchor] = new.replace(".md", ".html")
    for old, targets in pages.items():
        (site / f"{old}.html").write_text(REDIRECT.format(targets=json.dumps(targets), page=targets[""]), "utf-8")


def write_search_for_folders(site):
    """A page that was opened from a folder may neither fetch the index nor load a worker, so one script brings both."""
    index = (site / "search/search_index.json").read_text("utf-8")
    worker = json.dumps(next(site.glob("assets/javascripts/workers/search.*.js")).read_text("utf-8"))
    script = f"var __search = {{index: Promise.resolve({index}), worker: URL.createObjectURL(new Blob([{worker}]))}}"
    (site / "search/folder.js").write_text(script, "utf-8")


class Page(HTMLParser):
    """The anchors of a built page, and its links with their tags."""

    def __init__(self, path):
        super().__init__()
        self.anchors, self.links = {""}, set()
        self.feed(path.read_text("utf-8"))

    def handle_starttag(self, tag, attrs):
        for name, value in attrs:
            if name == "id":
                self.anchors.add(value)
            elif name in ("href", "src"):
                self.links.add((tag, value))


def broken_links(site):
    pages = {path: Page(path) for path in site.rglob("*.html") if path.name != "404.html"}
    for path, page in sorted(pages.items()):
        name = path.relative_to(site)
        for tag, link in sorted(page.links):
            url = urlsplit(link)
            target = Path(os.path.normpath(path.parent / unquote(url.path))) if url.path else path
            if url.scheme or url.netloc:
                if tag != "a":
                    yield f"{name} loads {link} from another server"
            elif not (target.is_relative_to(site) and target.is_file()):
                yield f"{name} links to {link}, which is not in the site"
            elif target in pages and unquote(url.fragment) not in pages[target].anchors:
                yield f"{name} links to {link}, but there is no such anchor"
