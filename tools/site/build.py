#!/usr/bin/env tests/python
"""Build the documentation site with MkDocs: tools/site/build.py BUILD OUT

The site has README.md, every file that its links lead to, and the generated references. The lists in docs/README.md are
its navigation. A broken link or anchor, or a file that a page loads from another server, gives the exit status 1.
"""

import functools
import html.parser
import json
import os
import re
import shutil
import sys
import tempfile
from pathlib import Path
from urllib.parse import unquote, urlsplit

import markdown_it
import mkdocs.commands.build
import mkdocs.config
import mkdocs.plugins
import mkdocs.structure.toc
import pygments.formatters
import pygments.lexers

import references

HERE = Path(__file__).resolve().parent
INDEX = "docs/README.md"

# The search multiplies the score of a page by the boost of its path. Headers and design notes have 1.
BOOSTS = {"docs/guides/": 6, "api/commands.html": 3, "docs/reference/": 2}


def highlight(code, language, _attributes):
    try:
        lexer = pygments.lexers.get_lexer_by_alias(language or "text")
    except pygments.util.ClassNotFound:
        lexer = pygments.lexers.TextLexer()
    spans = pygments.highlight(code, lexer, pygments.formatters.HtmlFormatter(nowrap=True))
    return f'<pre class="highlight {lexer.aliases[0]}"><code>{spans}</code></pre>'


MARKDOWN = markdown_it.MarkdownIt("commonmark", {"highlight": highlight}).enable("table")


def local_links(tokens):
    """The token and the URL of each link or image that names another file of the tree."""
    for block in tokens:
        for token in block.children or ():
            url = urlsplit(token.attrGet("href") or token.attrGet("src") or "")
            if url.path and not url.scheme and not url.netloc:
                yield token, url


def add_anchors(tokens):
    """Give each heading the anchor that GitHub gives it. @return the table of contents, as MkDocs takes it"""
    parents = [{"level": 0, "children": []}]
    seen = []
    for token, inline in zip(tokens, tokens[1:]):
        if token.type != "heading_open":
            continue

        title = "".join(child.content for child in inline.children)
        slug = re.sub(r"[^\w\- ]", "", title.lower()).replace(" ", "-")
        anchor = f"{slug}-{seen.count(slug)}" if slug in seen else slug
        seen.append(slug)
        token.attrSet("id", anchor)

        entry = {"level": int(token.tag[1]), "id": anchor, "name": html.escape(title), "children": []}
        while parents[-1]["level"] >= entry["level"]:
            parents.pop()
        parents[-1]["children"].append(entry)
        parents.append(entry)
    return parents[0]["children"]


class CommonMark(mkdocs.plugins.BasePlugin):
    """Renders pages as GitHub does. The dialect of MkDocs needs other blank lines and indentation in lists."""

    def on_page_markdown(self, markdown, **_):
        """MkDocs only needs the title."""
        title = re.search(r"^# .*", markdown, re.M)
        return title[0] if title else ""

    def on_page_content(self, _html, page, **_):
        tokens = MARKDOWN.parse(Path(page.file.abs_src_path).read_text("utf-8"))
        for token, url in local_links(tokens):
            if url.path.endswith(".md"):
                path = url.path.replace("README.md", "index.md").removesuffix(".md") + ".html"
                token.attrSet("href", url._replace(path=path).geturl())

        page.toc = mkdocs.structure.toc.get_toc(add_anchors(tokens))
        return MARKDOWN.renderer.render(tokens, MARKDOWN.options, {})


def copy_linked(root, source):
    """Copy README.md and all that it leads to, unless `source` has it. `check` reports the links to a missing file."""
    waiting = ["README.md", INDEX]
    while waiting:
        name = Path(os.path.normpath(waiting.pop()))
        outside = name.is_absolute() or ".." in name.parts
        if outside or (source / name).exists() or not (root / name).is_file():
            continue

        (source / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(root / name, source / name)
        if name.suffix == ".md":
            tokens = MARKDOWN.parse((root / name).read_text("utf-8"))
            waiting += [name.parent / unquote(url.path) for _, url in local_links(tokens)]


def navigation(source):
    """A tab for each heading of the index, with the links that start its list items."""
    tabs = {}
    for section in (source / INDEX).read_text("utf-8").split("\n## ")[1:]:
        links = re.findall(r"^- \[(.+?)\]\((.+?)\)", section, re.M)
        tabs[section.partition("\n")[0]] = [{title: os.path.normpath(f"docs/{path}")} for title, path in links]

    tabs["Reference"][:0] = [f"api/{path.name}" for path in sorted(source.glob("api/*.md"))]
    return [{heading: pages} for heading, pages in tabs.items()]


def boost_search_results(out):
    """Make the search of the finished site prefer guides to references, and those to all other pages."""
    path = out / "search/search_index.json"
    index = json.loads(path.read_bytes())
    for entry in index["docs"]:
        entry["boost"] = next((boost for start, boost in BOOSTS.items() if entry["location"].startswith(start)), 1)
    path.write_text(json.dumps(index, separators=(",", ":")), "utf-8")


class Page(html.parser.HTMLParser):
    """The anchors of an HTML file, and its URLs with their tags."""

    def __init__(self, path):
        super().__init__()
        self.anchors, self.urls = set(), set()
        self.feed(path.read_text("utf-8", "replace"))

    def handle_starttag(self, tag, attrs):
        for name, value in attrs:
            if name == "id":
                self.anchors.add(value)
            elif name in ("href", "src"):
                self.urls.add((tag, value))


def check(out):
    """Yield a line for each bad URL of the finished site."""
    parse = functools.cache(Page)
    for path in sorted(out.rglob("*.html")):
        name = path.relative_to(out)
        if name.is_relative_to("api/c"):
            continue  # Doxygen makes the links between its own pages

        for tag, text in sorted(parse(path).urls):
            url = urlsplit(text)
            target = Path(os.path.normpath(path.parent / unquote(url.path))) if url.path else path
            if target.is_dir():
                target /= "index.html"

            if url.scheme or url.netloc:
                if tag != "a":
                    yield f"{name}: loads {text} from another server"
            elif not target.is_relative_to(out) or not target.is_file():
                yield f"{name}: the link {text} leads to no file"
            elif url.fragment and unquote(url.fragment) not in parse(target).anchors:
                yield f"{name}: the link {text} leads to no heading"


def build_site(root, source, out):
    """Add the documents of `root` to the folder `source`, and replace `out` by their site. @return the errors"""
    copy_linked(root, source)
    shutil.copy(HERE / "site.css", source)

    config = mkdocs.config.load_config(
        str(HERE / "mkdocs.yml"), docs_dir=str(source), site_dir=str(out), nav=navigation(source)
    )
    config.plugins["commonmark"] = CommonMark()
    config.theme.static_templates.discard("404.html")  # it would need the address of the site
    config.plugins.run_event("startup", command="build", dirty=False)
    mkdocs.commands.build.build(config)
    boost_search_results(out)
    return list(check(out))


def main():
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    build, out = (Path(name).resolve() for name in sys.argv[1:])

    with tempfile.TemporaryDirectory(prefix="streamit-site-") as folder:
        source = Path(folder)
        (source / "api").mkdir()
        references.write(build, source / "api")

        # The full form of this page takes the place of the short one in the tree.
        (source / "docs/reference").mkdir(parents=True)
        shutil.copy(build / "tools/CONFIGURATION.md", source / "docs/reference")
        errors = build_site(references.ROOT, source, out)

    for line in errors:
        print(line)
    return 1 if errors else 0


if __name__ == "__main__":
    sys.exit(main())
