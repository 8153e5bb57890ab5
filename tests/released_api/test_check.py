"""Runs the check on changes to a small library."""

import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

TOOL = Path(__file__).resolve().parent

# Each case is a module: its released source, and its changed source.
BREAKING = {
    "removed": ("pub fn f() {}", "fn f() {}"),
    "argument": ("pub fn f(_: u8) {}", "pub fn f(_: u16) {}"),
    "result": ("pub fn f() -> Option<u8> { None }", "pub fn f() -> Option<i8> { None }"),
    "bound": ("pub fn f<T>(_: T) {}", "pub fn f<T: Send>(_: T) {}"),
    "not_const": ("pub const fn f() {}", "pub fn f() {}"),
    "constant": ("pub const C: u8 = 0;", "pub const C: i8 = 0;"),
    "alias": ("pub type A = u8;", "pub type A = i8;"),
    "receiver": (
        "pub struct S; impl S { pub fn f(&self) {} }",
        "pub struct S; impl S { pub fn f(&mut self) {} }",
    ),
    "derive": ("#[derive(Clone)] pub struct S;", "pub struct S;"),
    "auto_trait": ("pub struct S(u8);", "pub struct S(std::rc::Rc<u8>);"),
    "conversion": (
        "pub struct S; impl From<S> for u8 { fn from(_: S) -> u8 { 0 } }",
        "pub struct S;",
    ),
    "blanket": ("pub trait T {} impl<A: Copy> T for A {}", "pub trait T {}"),
    "variant": ("pub enum E { A }", "pub enum E { A, B }"),
    "hidden_variant": ("pub enum E { A }", "pub enum E { A, #[doc(hidden)] B }"),
    "variant_field": ("pub enum E { A(u8) }", "pub enum E { A(u8, u8) }"),
    "lost_variant": ("#[non_exhaustive] pub enum E { A, B }", "#[non_exhaustive] pub enum E { A }"),
    "non_exhaustive": ("pub enum E { A }", "#[non_exhaustive] pub enum E { A }"),
    "field": ("pub struct S { pub a: u8 }", "pub struct S { pub a: u8, pub b: u8 }"),
    "private_field": ("pub struct S { pub a: u8 }", "pub struct S { pub a: u8, b: u8 }"),
    "field_type": ("pub struct S(pub u8, u8);", "pub struct S(pub i8, u8);"),
    "required": ("pub trait T {}", "pub trait T { fn f(&self); }"),
    "lost_default": ("pub trait T { fn f() {} }", "pub trait T { fn f(); }"),
    "supertrait": ("pub trait T {}", "pub trait T: Send {}"),
    "not_dyn": ("pub trait T {}", "pub trait T { fn f() {} }"),
    "hidden_alias": ("pub struct S; #[doc(hidden)] pub use S as Old;", "pub struct S;"),
    "split": ("pub struct S; pub use S as Old;", "pub struct S; pub struct Old;"),
    "changed_in_move": ("pub struct Other(pub u8);", "pub use base::Other;"),
}

COMPATIBLE = {
    "added": ("pub struct S;", "#[derive(Clone)] pub struct S; impl S { pub fn f() {} }"),
    "deprecated": ("pub fn f(a: u8) {}", "#[deprecated] #[doc(hidden)] pub const fn f(b: u8) {}"),
    "open_enum": ("#[non_exhaustive] pub enum E { A }", "#[non_exhaustive] pub enum E { A, B }"),
    "open_struct": ("pub struct S { a: u8 }", "pub struct S { a: i8, pub b: u8 }"),
    "provided": ("pub trait T { fn f(&self); }", "pub trait T { fn f(&self) {} fn g(&self) {} }"),
    "where_clause": ("pub fn f<T: Send + Copy>() {}", "pub fn f<T>() where T: Copy + Send {}"),
    "renamed": (
        "pub struct Old; pub fn f(_: Old) {}",
        "mod inner { pub struct New; } pub use inner::{New, New as Old}; pub fn f(_: New) {}",
    ),
    "moved": ("pub struct Moved; pub fn f(_: Moved) {}", "pub use base::*; pub fn f(_: Moved) {}"),
    "shared": ("#[doc(hidden)] pub mod internal { pub fn f() {} }", ""),
}

BASE = "mod inner { pub struct Moved; pub struct Other(pub i8); } pub use inner::*;"


class CheckTest(unittest.TestCase):
    def setUp(self) -> None:
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))

    def compile(self, name: str, source: str, *command: str | Path) -> None:
        options = ["--edition=2024", "--crate-type=lib", "--cap-lints=allow", "-L", self.directory]
        arguments = [*command, *options, "--crate-name", name, "--out-dir", self.directory, "-"]
        subprocess.run(list(map(str, arguments)), input=source, text=True, check=True)

    def check(self, version: int, *options: str) -> subprocess.CompletedProcess[str]:
        cases = (BREAKING | COMPATIBLE).items()
        source = "\n".join(f"pub mod {name} {{ {sources[version]} }}" for name, sources in cases)
        self.compile("library", source, TOOL / "rustdoc-json", "--extern=base")
        paths = [self.directory, *self.directory.glob("*.json")]
        command = [sys.executable, str(TOOL / "check.py"), *options, *map(str, paths)]
        return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False)

    def test_exactly_the_breaking_changes_fail(self) -> None:
        self.compile("base", BASE, "rustc", "--emit=metadata")
        self.assertEqual(self.check(0, "--record=release").returncode, 0)
        self.compile("base", BASE, TOOL / "rustdoc-json")
        changed = self.check(1)
        self.assertEqual(changed.returncode, 1)
        reported = {line.split("::")[1] for line in changed.stdout.splitlines()[:-1]}
        self.assertEqual(reported, set(BREAKING), changed.stdout)
