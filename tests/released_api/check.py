"""Compares the libraries' public API with the listings of the releases. `.ci/api` runs this.

cargo-semver-checks and cargo-public-api do not follow re-exports across crates, on which the
released paths depend.
"""

import argparse
import gc
import sys
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

from exports import Workspace
from listing import IMPLEMENTS, REQUIRES, Lister, Listing

INDENT = "    "
# Separates the traits of a type, which share one line.
SEPARATOR = " | "


def write(listing: Listing, directory: Path) -> None:
    """Writes one file for each crate: a line for each path, and its facts indented below it."""
    files = defaultdict(list)
    for path in sorted(listing, key=lambda path: path.split()[::-1]):
        facts = sorted(listing[path])
        traits = [fact.removeprefix(IMPLEMENTS) for fact in facts if fact.startswith(IMPLEMENTS)]
        facts = [fact for fact in facts if not fact.startswith(IMPLEMENTS)]
        if traits:
            facts.append(IMPLEMENTS + SEPARATOR.join(traits))
        files[path.split()[1].split("::")[0]].append(f"\n{INDENT}".join([path, *facts]) + "\n")
    directory.mkdir(parents=True)
    for crate, entries in files.items():
        (directory / f"{crate}.txt").write_text("".join(entries))


def read(directory: Path) -> Listing:
    listing: Listing = {}
    facts: set[str] = set()
    for file in sorted(directory.glob("*.txt")):
        for line in file.read_text().splitlines():
            if line.startswith(INDENT + IMPLEMENTS):
                traits = line.removeprefix(INDENT + IMPLEMENTS).split(SEPARATOR)
                facts.update(IMPLEMENTS + trait for trait in traits)
            elif line.startswith(INDENT):
                facts.add(line.removeprefix(INDENT))
            else:
                facts = listing.setdefault(line, set())
    if not listing:
        raise ValueError(f"{directory} lists nothing")
    return listing


def breaking_changes(released: Listing, current: Listing) -> Iterator[str]:
    for path, facts in released.items():
        if path not in current:
            yield f"{path}: removed"
            continue
        for fact in sorted(facts - current[path]):
            if not fact.startswith(REQUIRES):
                yield f"{path}: removed or changed: {fact}"
        for fact in sorted(current[path] - facts):
            if fact.startswith(REQUIRES):
                yield f"{path}: now {fact}"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--record", metavar="COMMIT", help="write the listing of a new release")
    parser.add_argument("golden", type=Path, help="the directory of the releases")
    parser.add_argument("documents", type=Path, nargs="+", help="rustdoc's JSON for each library")
    arguments = parser.parse_args()
    # Loading creates millions of objects, and none of them is garbage.
    gc.disable()
    workspace = Workspace(arguments.documents)
    if arguments.record:
        write(Lister(workspace, {}).listing(), arguments.golden / arguments.record / "api")
    releases = sorted(arguments.golden.glob("*/api"))
    if not releases:
        raise ValueError(f"{arguments.golden} has no listing")
    is_broken = False
    for release in releases:
        released = read(release)
        changes = list(breaking_changes(released, Lister(workspace, released).listing()))
        summary = f"{release.parent.name}: {len(released)} paths, {len(changes)} breaking changes"
        print(*changes, summary, sep="\n")
        is_broken |= bool(changes)
    return int(is_broken)


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (OSError, ValueError) as error:
        print(f"error: cannot check the API: {error}", file=sys.stderr)
        sys.exit(2)
