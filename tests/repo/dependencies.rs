//! Which crate may depend on which. Development dependencies are exempt.

use toml::{Table, Value};

use super::{assert_no_violations, workspace_members};
use crate::support::read_file;

/// The top-level directories of the product's libraries.
const PRODUCT: &[&str] = &["core", "storage", "database", "control"];

/// For each top-level directory, the directories whose crates its crates may depend on.
const LAYERS: &[(&str, &[&str])] = &[
    ("core", &[]),
    ("refinement", &["core", "tla"]),
    ("models", &["core", "refinement"]),
    ("plane-models", PRODUCT),
    ("tla", &[]),
    ("checks", &["core", "models", "plane-models", "tla"]),
    ("storage", &["core", "storage"]),
    ("database", &["core", "storage", "database"]),
    ("control", PRODUCT),
    ("lab", &["core", "storage", "database", "control", "refinement", "checks", "lab"]),
];

struct Dependency {
    name: String,
    /// The dependency's top-level directory, if it is a crate of this workspace.
    layer: Option<String>,
    is_optional: bool,
}

fn manifest(directory: &str) -> Table {
    read_file(&format!("{directory}/Cargo.toml")).parse().unwrap()
}

fn layer(directory: &str) -> &str {
    // The models of the decisions outside the core, which are in three layers.
    if directory == "models/plane" {
        return "plane-models";
    }
    // The simulator uses it without the models.
    if directory == "models/refinement" {
        return "refinement";
    }
    directory.split('/').find(|part| !part.starts_with('.')).unwrap()
}

/// Returns the normal and build dependencies of the crate in `directory`, for all targets.
fn dependencies(directory: &str) -> Vec<Dependency> {
    let (root, own) = (manifest("."), manifest(directory));
    let targets = own.get("target").and_then(Value::as_table).into_iter().flat_map(Table::values);
    let scopes = targets.filter_map(Value::as_table).chain([&own]);
    let sections = scopes.flat_map(|it| [it.get("dependencies"), it.get("build-dependencies")]);
    let mut dependencies = Vec::new();
    for (name, entry) in sections.flatten().flat_map(|section| section.as_table().unwrap()) {
        let source = root["workspace"]["dependencies"].get(name).unwrap_or(entry);
        dependencies.push(Dependency {
            name: name.clone(),
            layer: source.get("path").and_then(Value::as_str).map(|path| layer(path).to_owned()),
            is_optional: entry.get("optional").and_then(Value::as_bool) == Some(true),
        });
    }
    dependencies
}

fn depends_on(directory: &str, name: &str) -> bool {
    dependencies(directory).iter().any(|dependency| dependency.name == name)
}

/// Another dependency could give the core access to a clock, randomness or threads.
#[test]
fn core_depends_only_on_serde() {
    let names: Vec<String> = dependencies("core").into_iter().map(|it| it.name).collect();
    assert_eq!(names, ["serde"]);
}

/// The same holds for the other crates that the models run.
#[test]
fn pure_decisions_depend_only_on_the_core() {
    for directory in ["storage/policy", "database/decisions", "control/plane"] {
        let names = dependencies(directory).into_iter().map(|dependency| dependency.name);
        let others = names.filter(|name| name != "quorate-core" && name != "serde");
        assert_no_violations(directory, others);
    }
}

#[test]
fn libraries_depend_only_on_lower_layers() {
    let (mut violations, mut checked) = (Vec::new(), 0);
    for member in workspace_members() {
        let rule = LAYERS.iter().find(|(name, _)| *name == layer(&member));
        let (_, allowed) = rule.unwrap_or_else(|| panic!("{member} is in no layer"));
        for dependency in dependencies(&member) {
            let Some(layer) = dependency.layer else { continue };
            checked += 1;
            if !allowed.contains(&layer.as_str()) {
                violations.push(format!("{member} depends on {}", dependency.name));
            }
        }
    }
    assert_no_violations("dependencies must point one way (see ARCHITECTURE.md)", violations);
    assert!(checked > 0, "no dependency within the workspace was found");
}

/// `--no-default-features` must build the product without test tooling.
#[test]
fn the_binary_depends_on_tooling_only_optionally() {
    let is_tooling = |it: &Dependency| it.layer.as_deref().is_some_and(|it| !PRODUCT.contains(&it));
    let tooling: Vec<Dependency> = dependencies(".").into_iter().filter(is_tooling).collect();
    assert!(!tooling.is_empty(), "no tooling dependency was found");
    let required = tooling.into_iter().filter(|it| !it.is_optional).map(|it| it.name);
    assert_no_violations("dependencies of the binary that must be optional", required);
}

#[test]
fn libraries_do_not_parse_arguments() {
    assert!(depends_on(".", "clap"));
    let mut members = workspace_members();
    members.retain(|member| layer(member) != "checks" && depends_on(member, "clap"));
    assert_no_violations("libraries that depend on clap", members);
}

#[test]
fn only_the_wire_crate_depends_on_the_codec() {
    let mut users = workspace_members();
    users.push(".".to_owned());
    users.retain(|directory| depends_on(directory, concat!("bin", "code")));
    assert_eq!(users, ["storage/wire"]);
}

#[test]
fn every_crate_inherits_the_workspace_lints() {
    let mut members = workspace_members();
    members.retain(|member| {
        let manifest = manifest(member);
        manifest.get("lints").and_then(|lints| lints.get("workspace")?.as_bool()) != Some(true)
    });
    assert_no_violations("crates without `[lints] workspace = true`", members);
}
