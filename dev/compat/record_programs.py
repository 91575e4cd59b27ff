"""Records the Rust programs that the baseline's manual shows.

Usage: record_programs.py COMMIT FIXTURES
"""

import re
import sys
from pathlib import Path

from shop import run

ADDED_FILE = r"Create `services/(sales-service/[^`]+)`:\n\n```\w+\n(.*?)```"
# The service is compiled as a module of order-service's tests. Its modules therefore have another parent, and
# `migration!` reads order-service's folder.
ADAPTATIONS = {"use crate::": "use super::", '"0001_create_sales"': '"0001_create_orders"'}


def main(commit: str, fixtures: Path) -> None:
    files = {"library.rs": run("git", "show", f"{commit}:crates/brew-outbox/examples/library.rs")}

    page = run("git", "show", f"{commit}:docs/shop/extend.md")
    for old, new in ADAPTATIONS.items():
        page = page.replace(old, new)
    for name, text in re.findall(ADDED_FILE, page, re.DOTALL):
        if name.endswith((".rs", "default.toml")):
            files[name] = text

    for name, text in files.items():
        (fixtures / name).parent.mkdir(parents=True, exist_ok=True)
        (fixtures / name).write_text(text, encoding="utf-8")


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]))
