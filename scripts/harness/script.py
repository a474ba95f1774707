"""The binaries under test, and the command line that all scripts share."""

import argparse
import os
import shutil
import signal
import sys
import tempfile
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import NoReturn

from harness.steps import Failed, require

ROOT = Path(__file__).resolve().parents[2]
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
# The variables are removed, because Quorate warns about each variable of its prefix that is no setting.
GIVEN = {name: os.environ.pop(name) for name in ("QUORATE_TEST_BINARY", "QUORATE_TEST_BENCH") if name in os.environ}
BINARY = os.path.abspath(GIVEN.get("QUORATE_TEST_BINARY", TARGET / "release" / "quorate"))
BENCH = os.path.abspath(GIVEN.get("QUORATE_TEST_BENCH", Path(BINARY).with_name("quorate-bench")))
# Runs a script with the same binaries.
PYTHON = ["env", f"QUORATE_TEST_BINARY={BINARY}", f"QUORATE_TEST_BENCH={BENCH}", sys.executable]
# The programs that use other projects' client libraries. The server tests run them, too.
CLIENTS = ROOT / "crates/quorate/tests/clients"
# The last commit of the last release, and its format level.
RELEASED = "491173f4"
RELEASED_LEVEL = 14
# A script that cannot run here begins its last line with this, and ends with 0.
SKIPPED = "skipped: "


def parser(description: str | None) -> argparse.ArgumentParser:
    return argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)


def parse(own: argparse.ArgumentParser, small: Mapping[str, object], parts: Iterable[str] = ()) -> argparse.Namespace:
    """Adds the shared options to those of a script. With `--small`, the values in `small` replace their defaults."""
    if parts := list(parts):
        own.add_argument("parts", nargs="*", metavar="PART", help=f"from {', '.join(parts)}; by default all")
    own.add_argument("--small", action="store_true", help="a short run that shows whether the script works; its figures mean nothing")
    own.add_argument("--directory", default=TARGET, help="for the data, which is deleted at the end; on a disk")
    if own.parse_args().small:
        own.set_defaults(**small)
    options = own.parse_args()
    if parts:
        options.parts = options.parts or parts
        if unknown := set(options.parts) - set(parts):
            own.error(f"{', '.join(unknown)}: choose from {', '.join(parts)}")
    os.makedirs(options.directory, exist_ok=True)
    tempfile.tempdir = os.path.abspath(options.directory)
    return options


def lacks(what: str) -> NoReturn:
    """Ends a script that cannot run on this machine. In CI, that is a failure."""
    require(os.environ.get("CI") != "true", f"this script needs {what}")
    print(f"{SKIPPED}this script needs {what}")
    sys.exit()


def needs_root() -> None:
    if os.geteuid() != 0:
        lacks("root")


def needs_programs(*programs: str) -> None:
    if missing := [program for program in programs if not shutil.which(program)]:
        lacks(", ".join(missing))


def start(main: Callable[[], object]) -> None:
    """Runs a script. SIGTERM becomes an exception, so that the script stops its servers and deletes their data."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    sys.stdout.reconfigure(line_buffering=True)  # type: ignore[union-attr]
    try:
        main()
    except Failed as failure:
        sys.exit(f"FAILED: {failure}")


def row(*cells: object) -> None:
    """Prints a row of a table in Markdown."""
    print("| " + " | ".join(map(str, cells)) + " |")
