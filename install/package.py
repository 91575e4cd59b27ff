"""Usage: package.py TARGET

Copies brew-outbox and its dependencies to a workspace in TARGET/crates, and packs them into TARGET/package.
Other projects own names such as `relay` on crates.io, so the copies have `brew-` names. Their library names,
dependency keys and features stay the same. Run it from the repository root.
"""

import glob
import os
import re
import shlex
import shutil
import subprocess
import sys
import tarfile
from collections.abc import Iterator
from pathlib import Path

FACADE = "brew-outbox"


def cargo(*arguments: str) -> str:
    return subprocess.check_output([*shlex.split(os.environ.get("CARGO", "cargo")), *arguments], text=True)


def published_name(crate: str) -> str:
    return "brew-outbox-core" if crate == "outbox" else "brew-" + crate.removeprefix("brew-")


def copy_crate(crate: str, workspace: Path) -> None:
    # Tests and examples need unpublished crates, except for the example in the facade's API documentation.
    omitted = ["tests"] if crate == FACADE else ["tests", "examples"]
    copy = workspace / "crates" / crate
    shutil.copytree(f"crates/{crate}", copy, ignore=shutil.ignore_patterns(*omitted))
    shutil.copy("LICENSE", copy)

    manifest = (copy / "Cargo.toml").read_text()
    manifest = re.sub(r"(?ms)^\[+(dev-dependencies|test|example)\].*?(?=^\[|\Z)", "", manifest)
    manifest = manifest.replace(f'name = "{crate}"', f'name = "{published_name(crate)}"', 1)
    before, _, after = manifest.partition("[lib]\n")
    library = crate.replace("-", "_")
    (copy / "Cargo.toml").write_text(f'{before}\n[lib]\nname = "{library}"\n{after}')


def copy_workspace(crates: set[str], workspace: Path) -> None:
    manifest = re.sub(r"(?m)^members = .*", 'members = ["crates/*"]', Path("Cargo.toml").read_text())
    for crate in crates:
        copy_crate(crate, workspace)
        path = f'path = "crates/{crate}"'
        manifest = manifest.replace(path, f'package = "{published_name(crate)}", {path}')
    (workspace / "Cargo.toml").write_text(manifest)
    shutil.copy("Cargo.lock", workspace)


def included_patterns(crate: str, source: Path) -> Iterator[str]:
    """Yields a glob pattern for each file that `source` compiles in."""
    code = source.read_text()
    for name in re.findall(r'\bmigration!\(\s*"\w+",\s*"(\w+)"', code):
        yield f"crates/{crate}/migrations/{name}.*.sql"

    for argument in re.findall(r"include_(?:str|bytes)!\(([^)]*)", code):
        # This is the definition of `migration!`, whose files belong to its callers.
        if "CARGO_MANIFEST_DIR" in argument:
            continue
        # A macro variable in `concat!` stands for every matching file in the checkout.
        pattern = "".join(text or "*" for text in re.findall(r'"([^"]+)"|\$\w+', argument))
        yield os.path.normpath(source.parent / pattern)


def check_includes(crate: str, archive: Path) -> None:
    """Exits if a source file in the archive includes a file that is not in the archive."""
    with tarfile.open(archive) as tar:
        packed = {Path("crates", crate, *Path(name).parts[1:]) for name in tar.getnames()}
    for source in (file for file in packed if file.suffix == ".rs"):
        for pattern in included_patterns(crate, source):
            for file in glob.glob(pattern) or [pattern]:
                if Path(file) not in packed:
                    sys.exit(f"{archive.name} lacks {file}, which {source} includes")


def main(target: Path) -> None:
    workspace, output = target / "crates", target / "package"
    for folder in (workspace, output):
        shutil.rmtree(folder, ignore_errors=True)
    tree = cargo("tree", "--locked", f"--package={FACADE}", "--all-features", "--edges=no-dev", "--prefix=none")
    # Only the checkout's crates have a path after their version.
    versions = dict(re.findall(r"(?m)^(\S+) v(\S+) .*\(/", tree))
    copy_workspace(set(versions), workspace)
    cargo("package", "--quiet", "--no-verify", f"--manifest-path={workspace}/Cargo.toml", f"--target-dir={target}")
    for crate, version in sorted(versions.items()):
        archive = output / f"{published_name(crate)}-{version}.crate"
        check_includes(crate, archive)
        print(archive)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
