//! Generates `docs/reference/cli.md`, which is also the snapshot of the wording of `--help`.

use crate::support::assert_generated;
use crate::support::help::Help;

const PAGE: &str = "docs/reference/cli.md";

const UPDATE: &str = "QUORATE_TEST_UPDATE=1 cargo test --test quorate cli::reference";

/// Appends the command at `path` and its subcommands to the table of contents and to the body.
fn render(path: &[String], contents: &mut String, body: &mut String) {
    let help = Help::of(path);
    let name = [&["quorate".to_owned()], path].concat().join(" ");
    let indent = "  ".repeat(path.len().saturating_sub(1));
    contents.push_str(&format!("{indent}- [`{name}`](#{})\n", name.replace(' ', "-")));
    let lines: Vec<&str> = help.0.trim_end().lines().map(str::trim_end).collect();
    body.push_str(&format!("\n## `{name}`\n\n```text\n{}\n```\n", lines.join("\n")));
    for subcommand in help.subcommands() {
        render(&[path, &[subcommand.to_owned()]].concat(), contents, body);
    }
}

#[test]
fn the_cli_reference_matches_the_help() {
    let (mut contents, mut body) = (String::new(), String::new());
    render(&[], &mut contents, &mut body);
    assert!(body.contains("## `quorate pg reader add`"), "subcommands were not found:\n{contents}");
    let expected = format!(
        "# Command-line reference\n\n\
         This page is generated from the `--help` of each command. To regenerate it, run:\n\n\
         ```sh\n{UPDATE}\n```\n\n{contents}{body}"
    );
    assert_generated(PAGE, &expected);
}
