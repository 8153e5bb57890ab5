//! Reads the lines of `pg_hba.conf` or `pg_ident.conf`, with those of the files that it includes.
//!
//! The files have no fixed encoding. In memory, each byte is the character with that number, so
//! that an edit keeps all other bytes.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};

use crate::PostgresError;
use crate::mounted::refusal;

/// How deeply files may be nested, as in PostgreSQL.
const DEPTH_MAX: usize = 10;

/// Where configuration files are read.
pub(crate) trait Source {
    /// Returns the contents of a file, if it exists.
    fn read(&self, path: &Path) -> Result<Option<Vec<u8>>, PostgresError>;

    /// Returns the names in a directory.
    fn list(&self, directory: &Path) -> Result<Vec<String>, PostgresError>;
}

/// The items of a list that commas separate. They keep their quotes.
pub(super) type Field = Vec<String>;

/// A line that is neither empty nor an include directive.
#[derive(Clone, Debug)]
pub(super) struct Line {
    pub(super) path: PathBuf,
    pub(super) number: usize,
    /// Its place in the file's text, with its continuation lines.
    pub(super) range: Range<usize>,
    pub(super) fields: Vec<Field>,
}

/// A file, and those that it includes.
#[derive(Debug)]
pub(crate) struct Configuration {
    pub(super) path: PathBuf,
    pub(super) texts: BTreeMap<PathBuf, String>,
    /// In the order in which they apply.
    pub(super) lines: Vec<Line>,
}

/// Returns the bytes that `text` stands for.
pub(super) fn encode(text: &str) -> Vec<u8> {
    text.chars().filter_map(|letter| u8::try_from(letter).ok()).collect()
}

/// Returns `text` for a message.
pub(super) fn display(text: &str) -> String {
    String::from_utf8_lossy_owned(encode(text))
}

/// Returns the name that `item` stands for.
pub(super) fn unquote(item: &str) -> String {
    let parts = item.split('"').enumerate();
    let count = parts.clone().count();
    // Two quotes within quotes stand for one.
    let is_quote = |index: usize| index.is_multiple_of(2) && index > 0 && index + 1 < count;
    parts
        .map(|(index, part)| if part.is_empty() && is_quote(index) { "\"" } else { part })
        .collect()
}

fn read(source: &dyn Source, path: &Path) -> Result<Option<String>, PostgresError> {
    Ok(source.read(path)?.map(|bytes| bytes.into_iter().map(char::from).collect()))
}

fn unreadable(path: &Path, cause: &str) -> PostgresError {
    refusal("reading the rules", format!("{} {cause}", path.display()))
}

/// Returns the file that `item` names in the one at `path`.
fn resolve(path: &Path, item: &str) -> PathBuf {
    path.with_file_name("").join(display(&unquote(item)))
}

pub(super) fn fields(line: &str) -> Vec<Field> {
    let mut fields: Vec<Field> = Vec::new();
    let mut item = String::new();
    let mut is_quoted = false;
    let mut continues = false;
    for letter in line.chars().chain(['\n']) {
        is_quoted ^= letter == '"';
        if letter != '\n' && (is_quoted || !matches!(letter, ' ' | '\t' | '\r' | ',' | '#')) {
            item.push(letter);
            continue;
        }
        if !item.is_empty() {
            match fields.last_mut().filter(|_| continues) {
                Some(field) => field.push(std::mem::take(&mut item)),
                None => fields.push(vec![std::mem::take(&mut item)]),
            }
            continues = letter == ',';
        }
        if letter == '#' {
            break;
        }
    }
    fields
}

fn lines(path: &Path, text: &str) -> Vec<Line> {
    let mut lines = Vec::new();
    let mut pending: Option<(usize, usize, String)> = None;
    let mut end = 0;
    for (index, part) in text.split_inclusive('\n').enumerate() {
        let (number, start, mut joined) = pending.take().unwrap_or((index + 1, end, String::new()));
        end += part.len();
        let part = part.trim_end_matches(['\n', '\r']);
        joined += part.strip_suffix('\\').unwrap_or(part);
        if part.ends_with('\\') && end < text.len() {
            pending = Some((number, start, joined));
        } else {
            lines.push(Line {
                path: path.into(),
                number,
                range: start..end,
                fields: fields(&joined),
            });
        }
    }
    lines.retain(|line| !line.fields.is_empty());
    lines
}

impl Configuration {
    pub(crate) fn load(source: &dyn Source, path: &Path) -> Result<Self, PostgresError> {
        let mut own = Self { path: path.into(), texts: BTreeMap::new(), lines: Vec::new() };
        own.include(source, path, 0)?.ok_or_else(|| unreadable(path, "does not exist"))?;
        Ok(own)
    }

    /// Adds the lines of a file, and returns whether it exists.
    fn include(
        &mut self,
        source: &dyn Source,
        path: &Path,
        depth: usize,
    ) -> Result<bool, PostgresError> {
        (depth <= DEPTH_MAX).ok_or_else(|| unreadable(path, "is nested too deeply"))?;
        let Some(text) = read(source, path)? else { return Ok(false) };
        for line in lines(path, &text) {
            let items = Vec::from_iter(line.fields.iter().flatten().map(String::as_str));
            let (paths, must_exist) = match items[..] {
                ["include", name] => (vec![resolve(path, name)], true),
                ["include_if_exists", name] => (vec![resolve(path, name)], false),
                ["include_dir", name] => {
                    let directory = resolve(path, name);
                    let mut names = source.list(&directory)?;
                    names.retain(|name| name.ends_with(".conf") && !name.starts_with('.'));
                    names.sort();
                    (names.iter().map(|name| directory.join(name)).collect(), true)
                }
                _ => {
                    self.lines.push(line);
                    continue;
                }
            };
            for path in paths {
                let exists = self.include(source, &path, depth + 1)?;
                (exists || !must_exist).ok_or_else(|| unreadable(&path, "does not exist"))?;
            }
        }
        self.texts.insert(path.into(), text);
        Ok(true)
    }

    /// Returns the lines without references to other files, for a server that lacks those.
    pub(crate) fn flatten(&self, source: &dyn Source) -> Result<Vec<String>, PostgresError> {
        let mut flat = Vec::new();
        for line in &self.lines {
            let fields = line.fields.iter().map(|field| expand(source, &line.path, field, 0));
            let fields: Vec<Field> = fields.collect::<Result<_, _>>()?;
            // With an empty list, a line matches nothing.
            if fields.iter().all(|field| !field.is_empty()) {
                let fields = Vec::from_iter(fields.iter().map(|field| field.join(",")));
                flat.push(display(&fields.join(" ")));
            }
        }
        Ok(flat)
    }
}

/// Replaces each `@file` of a `field` in the file at `path` by the items in that.
fn expand(
    source: &dyn Source,
    path: &Path,
    field: &Field,
    depth: usize,
) -> Result<Field, PostgresError> {
    (depth <= DEPTH_MAX).ok_or_else(|| unreadable(path, "is nested too deeply"))?;
    let mut items = Vec::new();
    for item in field {
        let Some(name) = item.strip_prefix('@').filter(|name| !name.is_empty()) else {
            items.push(item.clone());
            continue;
        };
        let list = resolve(path, name);
        let text = read(source, &list)?.ok_or_else(|| unreadable(&list, "does not exist"))?;
        for field in lines(&list, &text).iter().flat_map(|line| &line.fields) {
            items.extend(expand(source, &list, field, depth + 1)?);
        }
    }
    Ok(items)
}

#[cfg(test)]
impl Source for BTreeMap<&str, &[u8]> {
    fn read(&self, path: &Path) -> Result<Option<Vec<u8>>, PostgresError> {
        Ok(self.get(&*path.to_string_lossy()).map(|contents| contents.to_vec()))
    }

    fn list(&self, directory: &Path) -> Result<Vec<String>, PostgresError> {
        let names = self.keys().filter_map(|path| Path::new(path).strip_prefix(directory).ok());
        Ok(names.rev().map(|name| name.to_string_lossy().into_owned()).collect())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn other_files_take_the_place_of_their_references() {
        let main = b"host a, \"b #\" \\\r\n  @staff all md5 # x\r\ninclude_dir d\n\
            include_if_exists gone\nlocal all @empty reject";
        let files = BTreeMap::<_, &[u8]>::from([
            ("/e/hba", &main[..]),
            ("/e/staff", "é, +b # c\n@d/more".as_bytes()),
            ("/e/empty", b""),
            ("/e/d/more", b"\"@z\""),
            ("/e/d/2.conf", b"local two @more trust"),
            ("/e/d/1.conf", b"local one all peer map=\"x y\""),
        ]);
        let lines = Configuration::load(&files, Path::new("/e/hba")).unwrap().flatten(&files);
        let expected = [
            r#"host a,"b #" é,+b,"@z" all md5"#,
            r#"local one all peer map="x y""#,
            r#"local two "@z" trust"#,
        ];
        assert_eq!(lines.unwrap(), expected);
        assert_eq!([r#""a""b""#, r#""""#, r#"a"b"c"#].map(unquote), [r#"a"b"#, "", "abc"]);
    }

    #[test]
    fn a_missing_or_circular_file_is_an_error() {
        for (text, cause) in [("include gone", "does not exist"), ("include hba", "too deeply")] {
            let files = BTreeMap::from([("/hba", text.as_bytes())]);
            let error = Configuration::load(&files, Path::new("/hba")).unwrap_err();
            assert!(error.to_string().contains(cause), "{error}");
        }
    }
}
