#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

use std::path::Path;

use proptest::prelude::*;
use proptest::sample::select;

use super::*;

const DEFAULT: &str = "local all quorate peer map=quorate
local all all scram-sha-256
host all all 127.0.0.1/32 scram-sha-256
host all all ::1/128 scram-sha-256
local replication all scram-sha-256
host replication all 127.0.0.1/32 scram-sha-256
";

fn load(files: &[(&str, &[u8])]) -> Configuration {
    Configuration::load(&BTreeMap::from_iter(files.iter().copied()), Path::new("/d/hba")).unwrap()
}

fn rules(text: &[u8]) -> Vec<Rule> {
    load(&[("/d/hba", text)]).lines.iter().map(|line| Rule::parse(&line.fields).unwrap()).collect()
}

fn migrated(text: &str, exposure: &Exposure) -> Vec<Rule> {
    rules(&plan(&load(&[("/d/hba", text.as_bytes())]), exposure).files[0].1)
}

/// Returns the `host` lines after the migration.
fn host_lines(text: &str, exposure: &Exposure) -> Vec<String> {
    let rules = migrated(text, exposure).into_iter().filter(|rule| rule.kind != "local");
    rules.map(|rule| rule.to_string()).collect()
}

#[test]
fn the_default_rules_only_gain_the_lines_of_a_new_database() {
    let migration = plan(&load(&[("/d/hba", DEFAULT.as_bytes())]), &Exposure::default());
    let new = DEFAULT.to_string() + crate::hba::NEW_RULES;
    assert_eq!(rules(&migration.files[0].1), rules(new.as_bytes()));
    assert_eq!(migration.changes.len(), 1, "{:?}", migration.changes);
    let again = plan(&load(&[("/d/hba", &migration.files[0].1)]), &Exposure::default());
    assert!(again.files.is_empty());
}

#[test]
fn the_lines_of_initdb_exclude_no_client() {
    let text = DEFAULT.replace("local all all scram-sha-256", "local all all md5");
    let client = Client { database: "shop", user: "a", at: "127.0.0.1", tls: false };
    for direct in [vec![], vec![IpAddr::from([127, 0, 0, 1])]] {
        let after = migrated(&text, &Exposure { direct, remote: None });
        assert_eq!(decide(&after, &client), Some("md5"));
    }
}

#[test]
fn a_dormant_line_is_disabled_in_its_own_file_and_named() {
    let main = b"# caf\xe9\r\nlocal all all md5\r\ninclude more\r\nhost all b 10.0.0.1/32 reject\\";
    let more = b"host all a \\\n 10.0.0.0 255.0.0.0 ldap ldapbindpasswd=secret";
    let Migration { files, changes, .. } =
        plan(&load(&[("/d/hba", main), ("/d/more", more)]), &Exposure::default());
    let expected = "# Disabled by Quorate: host all a \n\
        # Disabled by Quorate:  10.0.0.0 255.0.0.0 ldap ldapbindpasswd=secret\n\
        hostssl all a 10.0.0.0 255.0.0.0 md5\n";
    assert_eq!(files[0], ("/d/more".into(), expected.into()));
    assert!(files[1].1.starts_with(main));
    assert_eq!(load(&[("/d/hba", &files[1].1), ("/d/more", b"")]).lines.len(), 4);
    let expected = [
        "line 1 of more, `host all a 10.0.0.0 255.0.0.0 ldap`, would change who can log in, and is \
         disabled. In its place: `hostssl all a 10.0.0.0 255.0.0.0 md5`",
        "line 4 of hba, `host all b 10.0.0.1/32 reject`, now applies to the endpoints",
        "added, so that clients keep their access: `host all all 127.0.0.1/32 md5`, \
         `hostssl all all all md5`",
    ];
    assert_eq!(changes, expected);
}

#[test]
fn a_direct_port_keeps_its_clients_and_gains_none() {
    let text = "local all all md5\nhost all a 0.0.0.0/0 trust";
    let exposure =
        |direct: &str, remote| Exposure { direct: vec![direct.parse().unwrap()], remote };
    let near = ["host all a 127.0.0.1/32 trust", "hostssl all a 0.0.0.0/0 md5"];
    assert_eq!(host_lines(text, &exposure("127.0.0.1", None))[..2], near);
    let other_family =
        host_lines("local all all md5\nhost all a ::1/128 trust", &exposure("0.0.0.0", None));
    assert_eq!(other_family[0], "host all a ::1/128 md5");
    let kept = ["host all a 0.0.0.0/0 trust", "host all all 127.0.0.1/32 md5"];
    assert_eq!(host_lines(text, &exposure("0.0.0.0", None)), kept);
    let limits =
        AddressLimits { allow: vec!["10.0.0.0/8".into()], deny: vec!["10.9.0.0/16".into()] };
    let limited = ["host all,replication all 10.9.0.0/16 reject", "hostssl all all 10.0.0.0/8 md5"];
    assert_eq!(host_lines(text, &exposure("0.0.0.0", Some(limits))), [kept, limited].concat());
}

/// The rules are as an import by `a7c1fdff` wrote them.
#[test]
fn the_clients_of_an_imported_database_keep_their_access() {
    let text = format!(
        "local all \"banned\" reject\nlocal all \"legacy\" md5\nlocal \"shop\" +\"staff\" \
         scram-sha-256\nlocal all +\"staff\" reject\nlocal all all scram-sha-256\n\
         local all,replication all reject\nhost \"shop\" +\"staff\" all scram-sha-256\n\
         host all +\"staff\" all reject\nhost all all 127.0.0.1 255.255.255.255 md5\n\
         {END_RULE}\n{DEFAULT}"
    );
    let after = migrated(&text, &Exposure::default());
    let method =
        |database, user| decide(&after, &Client { database, user, at: "10.0.0.1", tls: true });
    assert_eq!(method("shop", "a"), Some("scram-sha-256"));
    assert_eq!(method("shop", "c"), Some("scram-sha-256"));
    assert_eq!(method("other", "a"), None);
    assert_eq!(method("shop", "banned"), None);
}

#[derive(Debug)]
struct Client {
    database: &'static str,
    /// `a` and `b` are members of `staff`.
    user: &'static str,
    /// Empty for a Unix socket.
    at: &'static str,
    tls: bool,
}

fn first_match<'a>(rules: &'a [Rule], client: &Client) -> Option<&'a Rule> {
    let Client { database, user, at, tls } = *client;
    rules.iter().find(|rule| {
        let has_kind = match rule.kind.as_str() {
            "local" => at.is_empty(),
            kind => !at.is_empty() && (kind == "host" || (kind == "hostssl") == tls),
        };
        let network = rule.address.split('.').next().unwrap();
        let has_database = rule.databases.iter().any(|item| match item.as_str() {
            "all" => database != "replication",
            "sameuser" => database == user,
            name => syntax::unquote(name) == database,
        });
        let has_user = rule.users.iter().map(|item| syntax::unquote(item)).any(|name| {
            name == "all" || name == user || (name == "+staff" && ["a", "b"].contains(&user))
        });
        let has_address = ["", "all", "0"].contains(&network) || at.starts_with(network);
        has_kind && has_address && has_database && has_user
    })
}

/// Returns the method by which `client` is admitted.
fn decide<'a>(rules: &'a [Rule], client: &Client) -> Option<&'a str> {
    first_match(rules, client).filter(|rule| !rule.is_reject()).map(|rule| rule.method.as_str())
}

fn file(databases: &'static [&str], users: &'static [&str]) -> impl Strategy<Value = String> {
    let addresses = &["all", "0.0.0.0/0", "127.0.0.1/32", "10.0.0.0/8"][..];
    let line = (
        select(&["local", "local", "host", "hostssl", "hostnossl"][..]),
        (select(databases), select(users), select(addresses)),
        select(&["trust", "reject", "md5", "scram-sha-256", "ldap"][..]),
    );
    let line = line.prop_map(|(kind, (database, user, address), method)| {
        let address = if kind == "local" { "" } else { address };
        format!("{kind} {database} {user} {address} {method}\n")
    });
    prop::collection::vec(line, 0..8).prop_map(String::from_iter)
}

/// Calls `check` with each client's method before and after, and its first `host` line before.
fn compare(text: &str, check: impl Fn(&Client, Option<&str>, Option<&str>, Option<&Rule>)) {
    let before = rules(text.as_bytes());
    let after = migrated(text, &Exposure::default());
    for database in ["a", "shop", "other", "replication"] {
        for user in ["a", "b", "c"] {
            let local = decide(&before, &Client { database, user, at: "", tls: false });
            for at in ["127.0.0.1", "10.0.0.1", "192.0.2.1"] {
                for tls in [false, true] {
                    let client = Client { database, user, at, tls };
                    let old =
                        local.filter(|method| *method != "trust" && (tls || at == "127.0.0.1"));
                    check(&client, old, decide(&after, &client), first_match(&before, &client));
                }
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, ..Default::default() })]

    #[test]
    fn no_client_gains_access(text in file(
        &["all", "shop", "a,shop", "sameuser", "replication", "all,replication"],
        &["all", "a", "b,c", "+staff"],
    )) {
        compare(&text, |client, old, new, _| {
            let is_stricter = (old, new) == (Some("md5"), Some("scram-sha-256"));
            assert!(new.is_none() || new == old || is_stricter, "{client:?}: {old:?} to {new:?}");
        });
    }

    #[test]
    fn a_client_loses_access_exactly_if_its_first_host_line_rejects_it(text in file(
        &["all", "shop", "a,shop", "replication", "all,replication"],
        &["all", "a", "b,c"],
    )) {
        compare(&text, |client, old, new, own| {
            let is_kept = old.is_some() && !own.is_some_and(Rule::is_reject);
            assert_eq!(new.is_some(), is_kept, "{client:?}: {old:?} to {new:?}");
        });
    }
}
