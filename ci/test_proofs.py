"""Tests the bookkeeping of `ci/check long` in a small repository whose steps are stand-ins."""

import os
import pathlib
import re
import shutil
import subprocess
import tempfile
import unittest

import canonical
import proofs

ROOT = pathlib.Path(__file__).resolve().parents[1]
STEP = "planted-faults"
PASSES = "echo all 3 checks noticed their faults"


class Proofs(unittest.TestCase):
    def setUp(self):
        self.root = pathlib.Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, self.root)
        for name in ("ci/check", "ci/canonical.py", "ci/proofs.py", "packaging/release"):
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
        self.write("src/lib.rs", "// A comment.\n")
        self.assert_objection(None)
        self.write("src/lib.rs", "changed")
        self.assert_objection("is stale")

    def test_a_row_counts_what_is_skipped_or_known_to_differ(self):
        self.commit_step(f"{PASSES}; echo 9 passed, 0 failed, 47 known differences, 12 skipped; "
                         "echo 5 cases: 0 differences, and 1710 that known.py explains")
        self.assertEqual(self.prove(), 0)
        self.assertIn("notices it; 47 known failures; 12 skipped; 1,710 known differences | passed |",
                      (self.root / "docs/proofs.md").read_text())

    def test_the_page_has_the_length_of_each_list_of_exceptions(self):
        for name, entry in (("ci/compat/kafka-tests/known", r"^ +\w"), ("ci/compat/streams-tests/known", r"^\w"),
                            ("deny.toml", r"^\[\[advisories\.ignore")):
            entries = re.findall(entry, (ROOT / name).read_text(), re.MULTILINE)
            self.assertIn(f"| `{name}` | {len(entries)} |", (ROOT / "docs/proofs.md").read_text())

    def test_each_step_has_a_row_even_if_it_has_never_run(self):
        self.assertEqual(self.prove(), 0)
        steps = self.run_in_root("ci/check", "long", "--list")[1].split()
        for root in (ROOT, self.root):
            self.assertEqual(list(proofs.parse((root / "docs/proofs.md").read_text())), steps)
        self.assertIn(f"{steps[0]} has never run", self.run_in_root("ci/check", "long", "--stale", steps[0])[1])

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


class Canonical(unittest.TestCase):
    def compare(self, name, is_same, *texts):
        """Each text marks an edit as «before¦after»."""
        for text in texts:
            with self.subTest(text):
                sides = [re.sub("«(.*?)¦(.*?)»", side, text, flags=re.DOTALL).encode() for side in (r"\1", r"\2")]
                self.assertNotEqual(*sides)
                self.assertEqual(canonical.code(name, sides[0]) == canonical.code(name, sides[1]), is_same)

    def test_comments_of_rust_do_not_count(self):
        self.compare("a.rs", True, "a«¦ // it's \"b\n»;", "«¦//! a\n/// b\n/** c */»fn f() {}", "a /* /* b */ «c¦d» */ e",
                     "a« ¦/**/»b", "'\"' // «a¦b» \"", r"'\'' // «a¦b» '", "&'a T /* «a¦b» */ &'a T", r'r"\" // «a¦b» "',
                     r'"\\" // «a¦b» "', "use clap; // «a¦b»", "use clap; //// «a¦b»", "own! { /* «a¦b» */ }")

    def test_the_formatting_of_rust_does_not_count(self):
        self.compare("a.rs", True, "a«¦\n    ».b()«+¦ + »1", "f(a«¦,\n»)", "[a«¦,»]", "S { a«¦, // b\n» }", "(a, b«¦,»)",
                     "(a, (b,)«¦,»)", "fn f<T>(a: Map<T, T>«¦,»)", "assert!(a«¦,»)", "if !(f(a«¦,»)) {}")

    def test_literals_of_rust_count(self):
        self.compare("a.rs", False, '"a« ¦  »b"', '"// «a¦b»"', '"/* «a¦b» */"', r'"\" // «a¦b»"', '"\n// «a¦b»\n"',
                     'r#"" // «a¦b»"#', 'br##""# // «a¦b»"##', r'r"\"; "// «a¦b»"', "'\"'; \"// «a¦b»\"", "'« ¦\t»'",
                     r"""b'\"'; "// «a¦b»" """, "<'a>(\"' // «a¦b»\")", '"[a«¦,»]"', "1.«¦ »0")

    def test_code_of_rust_counts_beside_comments_and_spaces(self):
        self.compare("a.rs", False, "/* /* a */ */ «b¦c»", "// /*\n«a¦b» // */", "/* // */ «a¦b»", "// a«\n¦ »b",
                     "a &«¦ »& b", "a«¦ »b", "a«¦/**/»b", "a /«¦ »*b /* c */", "a«¦;»", "/* «a¦b»", ") «a¦b»")

    def test_the_comma_of_a_tuple_with_one_element_counts(self):
        self.compare("a.rs", False, "x = (a«¦,»)", "f((a«¦,»))", "return (a«¦,»)", "&mut (a«¦,»)", "&'a (T«¦,»)",
                     "(f(a, b)«¦,»)", "(Map<K, V>«¦,»)", "(|a, b| c«¦,»)", "(|a: T| c«¦,»)", "a > (b«¦,»)",
                     "if !(a«¦,»).0 {}", "('a: loop {}«¦,»)", "struct S(pub (T«¦,»));", "(a«¦,» /* b */)")

    def test_what_a_macro_may_read_counts(self):
        self.compare("a.rs", False, "own!(a«¦,»)", "own! { f(a«¦,») }", "macro_rules! m { ($($a:tt, b«¦,»)*) => {} }",
                     "own! { /// «a¦b»\n }", "/// «a¦b»\n#[derive(Debug, Args)] struct S;", "use clap; /** «a¦b» */")

    def test_comments_and_formatting_of_python_do_not_count(self):
        self.compare("a.py", True, "a«¦  # b\n\n»", "if a:\n«  ¦    »b", "f(«a¦\n  a,\n»)", "a = «'b'¦\"b\"»",
                     '«¦"""a"""\n»b', 'def f():\n  """«a¦b»"""\n  print(__doc__)')
        self.compare("run", True, "#!/usr/bin/env python3\n# «a¦b»")

    def test_code_of_python_counts(self):
        self.compare("a.py", False, "if a:\n  b\n«  ¦»c", "a = '# «b¦c»'", "(a«¦,»)", "a[b«¦,»]", "a = '''\n« ¦»b'''",
                     "a = «0¦None»", "a = «0¦False»", "a = «1¦1.0»", "a[«b:¦:b»]", "f'{a«¦ »=}'", "#!/bin/«a¦b»", "( «a¦b»",
                     '"""«a¦b»"""\nprint(__doc__)', 'def f():\n  """«a¦b»"""\nprint(f.__doc__)')

    def test_every_byte_of_another_language_counts(self):
        self.compare("run", False, "#!/bin/sh\n# «a¦b»")
