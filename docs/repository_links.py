"""An mdBook preprocessor for links that leave docs/. The pages are written to be read in the repository.

A chapter from outside docs/, such as ../ARCHITECTURE.md, moves to the top of the book, and links from and to it follow.
A link to any other file outside docs/ becomes text that names the file.
"""

import json
import re
import sys
from posixpath import basename, dirname, join, normpath, relpath

# Code is matched first so that text in it is never taken for a link.
CODE_OR_LINK = re.compile(r"```.*?```|`[^`]*`|\[(?P<text>[^\[\]]*)\]\((?P<file>[^)#:]+)(?P<anchor>#[^)]*)?\)", re.DOTALL)


def chapters(items):
    for item in items:
        if "Chapter" in item:
            yield item["Chapter"]
            yield from chapters(item["Chapter"]["sub_items"])


def rewrite(link, source, book_paths):
    if link["file"] is None:
        return link[0]
    target = normpath(join(dirname(source), link["file"]))
    target = relpath(join("docs", target), "docs")
    target = book_paths.get(target, target)
    if target.startswith(".."):
        path = normpath(join("docs", target))
        return f"`{path}`" if path.endswith(link["text"].strip("`/")) else f"{link['text']} (`{path}`)"
    return f"[{link['text']}]({relpath(target, dirname(book_paths[source]) or '.')}{link['anchor'] or ''})"


def main():
    # mdBook first runs `supports RENDERER`, and takes exit code 0 as yes.
    if len(sys.argv) > 1:
        return
    _, book = json.load(sys.stdin)
    pages = list(chapters(book["items"]))
    book_paths = {page["path"]: basename(page["path"]) if page["path"].startswith("..") else page["path"] for page in pages}
    for page in pages:
        source = page["path"]
        page["content"] = CODE_OR_LINK.sub(lambda link: rewrite(link, source, book_paths), page["content"])
        page["path"] = book_paths[source]
    json.dump(book, sys.stdout)


main()
