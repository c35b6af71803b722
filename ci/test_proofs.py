"""Tests the bookkeeping of `ci/check long` in a small repository whose steps are stand-ins."""

import os
import pathlib
import shutil
import subprocess
import tempfile
import unittest

ROOT = pathlib.Path(__file__).resolve().parents[1]
STEP = "planted-faults"
PASSES = "echo all 3 checks noticed their faults"


class Proofs(unittest.TestCase):
    def setUp(self):
        self.root = pathlib.Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, self.root)
        for name in ("ci/check", "ci/proofs.py", "packaging/release"):
            self.write(name, (ROOT / name).read_text())
        lines = (ROOT / "docs/proofs.md").read_text().splitlines(keepends=True)
        self.write("docs/proofs.md", "".join(it for it in lines if not it.startswith("| ") or it.startswith("| step")))
        self.write(".gitignore", "target\n")
        self.write("Cargo.toml", 'version = "1.0.0"\n')
        self.write("src/lib.rs", "")
        self.run_in_root("git", "init")
        self.commit_step(PASSES)

    def write(self, name, text):
        (self.root / name).parent.mkdir(parents=True, exist_ok=True)
        (self.root / name).write_text(text)
        (self.root / name).chmod(0o755)

    def run_in_root(self, *command):
        environment = {name: value for name, value in os.environ.items() if name not in ("RINGLOG", "UNPROVEN")}
        ended = subprocess.run(command, cwd=self.root, env=environment, capture_output=True, text=True)
        return ended.returncode, ended.stdout + ended.stderr

    def commit_step(self, script):
        self.write("tests/faults/run", f"#!/bin/sh\n{script}\n")
        self.run_in_root("git", "add", ".")
        self.run_in_root("git", "-c", "user.name=a", "-c", "user.email=a@example.com", "commit", "-m", "a")

    def prove(self):
        return self.run_in_root("ci/check", "long", STEP)[0]

    def assert_objection(self, text):
        status, output = self.run_in_root("ci/check", "long", "--stale", STEP)
        self.assertEqual(status, 1 if text else 0, output)
        self.assertIn(text or "holds", output)

    def test_a_proof_holds_until_its_code_changes(self):
        self.assert_objection("has never run")
        self.assertEqual(self.prove(), 0)
        self.assertIn("| 3 pairs of a fault and a test that notices it | passed |",
                      (self.root / "docs/proofs.md").read_text())
        self.write("docs/other.md", "")
        self.assert_objection(None)
        self.write("src/lib.rs", "changed")
        self.assert_objection("is stale")

    def test_uncommitted_code_proves_nothing(self):
        self.write("src/new.rs", "")
        self.assertEqual(self.prove(), 0)
        self.assert_objection("has never run")

    def test_code_that_changes_during_the_run_proves_nothing(self):
        self.commit_step(f"{PASSES}; touch src/new.rs")
        self.assertEqual(self.prove(), 0)
        self.assert_objection("has never run")

    def test_a_step_fails_if_it_fails_skips_or_shows_no_work(self):
        for script in (f"{PASSES}; exit 1", f"{PASSES}; echo SKIPPED: a part", "true"):
            self.commit_step(script)
            self.assertEqual(self.prove(), 1)
            self.assert_objection("has failed")

    def test_no_release_is_built_from_unproven_code(self):
        status, output = self.run_in_root("packaging/release")
        self.assertEqual(status, 1)
        self.assertIn("isn't proven", output)
