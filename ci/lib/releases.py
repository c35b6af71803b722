"""Builds earlier programs from the git history, for the tests of upgrades."""

import os
import subprocess

from cluster import ROOT

# The first build that stored data has no version.
COMMITS = {"first": "965042d2", "0.2.0": "146c686b", "0.3.0": "79d2a9f7", "0.4.0": "f9f700b0"}


def program(release: str) -> str:
    """Returns the path of an unoptimized program. The first call for a release takes minutes."""
    folder = ROOT / "target/releases" / COMMITS[release]
    binary = folder / "target/debug/ringlog"
    if not binary.exists():
        folder.mkdir(parents=True, exist_ok=True)
        archive = subprocess.check_output(["git", "-C", ROOT, "archive", COMMITS[release]])
        subprocess.run(["tar", "-x", "-C", folder], input=archive, check=True)
        settings = {**os.environ, "CARGO_PROFILE_DEV_DEBUG": "false", "CARGO_TARGET_DIR": str(folder / "target")}
        subprocess.run(["cargo", "build", "--bin", "ringlog"], cwd=folder, env=settings, check=True)
    return str(binary)
