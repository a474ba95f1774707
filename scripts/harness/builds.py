"""Builds Quorate as it is, or as it was at another commit. Both get the profiles of today's Cargo.toml."""

import hashlib
import os
import re
import shutil
from pathlib import Path

from harness.script import ROOT, TARGET, lacks
from harness.steps import attempt, run, say

BUILDS = TARGET / "commits"


def build(profile: str, package: str = "quorate", source: Path = ROOT, target: Path = TARGET) -> str:
    """Returns the path of the binary. Each package is built alone, because cargo would unite the features of several."""
    say(f"builds {package} in {source} with the profile {profile}, which takes minutes the first time")
    environment = os.environ | {"CARGO_TARGET_DIR": str(target)}
    run("cargo", "build", "--locked", "--profile", profile, "--package", package, cwd=source, env=environment, seconds=None)
    return str(target / profile / package)


def unpack(commit: str, directory: Path, *paths: str) -> None:
    """Writes the files of a commit, or only these, into a directory."""
    if attempt("git", "-C", ROOT, "cat-file", "-e", commit).returncode:
        lacks(f"a clone with the commit {commit}")
    directory.mkdir(parents=True, exist_ok=True)
    run("git", "-C", ROOT, "archive", f"--output={directory}/files.tar", commit, *paths)
    run("tar", "--extract", "--file=files.tar", cwd=directory)


def sections(source: Path, *, are_profiles: bool) -> str:
    """Either the profiles in the Cargo.toml of a workspace, or everything else."""
    found = re.split(r"(?m)^(?=\[)", (source / "Cargo.toml").read_text())
    return "".join(section for section in found if section.startswith("[profile.") == are_profiles)


def build_commit(commit: str, profile: str) -> str:
    """Returns the path of the binary. It is built again only if the profiles have changed."""
    commit = attempt("git", "-C", ROOT, "rev-parse", "--quiet", "--verify", f"{commit}^{{commit}}").stdout.strip() or commit
    profiles = sections(ROOT, are_profiles=True)
    binary = BUILDS / f"quorate-{commit[:12]}-{profile}-{hashlib.sha256(profiles.encode()).hexdigest()[:8]}"
    if not binary.exists():
        source = BUILDS / f"source-{commit[:12]}"
        unpack(commit, source)
        (source / "Cargo.toml").write_text(sections(source, are_profiles=False) + profiles)
        # Commits must not share a target directory: cargo would take the crates of one commit for those of another.
        os.replace(build(profile, source=source, target=source / "target"), binary)
        shutil.rmtree(source)
    return str(binary)
