//! The flags with which `restore` and `inspect-backup` select a part of a backup.

use applications::parse_application_name;
use flotilla_backup::{Selector, SelectorSet};
use proto::DEFAULT_SPACE;
use service_cli::Failure;
use service_host::dataset::{ItemFilter, Selection};
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

// A doc comment would replace the description of the command that includes these flags.
#[derive(Debug, clap::Args)]
#[group(id = "selection", multiple = true)]
pub(crate) struct SelectionArgs {
    /// Restore only this space; may be repeated
    #[arg(long, value_name = "NAME")]
    pub(crate) space: Vec<String>,
    /// Restore only this tree; may be repeated
    #[arg(long, value_name = "NAME")]
    pub(crate) tree: Vec<String>,
    /// Only this Redis database, or `shared` for the functions and settings of all; may be repeated
    #[arg(long, value_name = "NUMBER", value_parser = parse_database)]
    redis_db: Vec<String>,
    /// Only this bucket; may be repeated
    #[arg(long, value_name = "NAME")]
    bucket: Vec<String>,
    /// Only this file; may be repeated
    #[arg(long, value_name = "BUCKET/PATH", value_parser = parse_file)]
    file: Vec<Selector>,
    /// Only this topic; may be repeated
    #[arg(long, value_name = "NAME")]
    topic: Vec<String>,
    /// Only this application's space, Redis database, buckets and topics; may be repeated
    #[arg(long, value_name = "NAME", value_parser = parse_application_name)]
    app: Vec<String>,
    /// Only the keys or files that begin with this, in the one selected dataset or else in the default space
    #[arg(long, conflicts_with = "key")]
    prefix: Option<OsString>,
    /// Only this key, in the one selected dataset or else in the default space
    #[arg(long)]
    key: Option<OsString>,
}

impl SelectionArgs {
    /// Whether no flag is given.
    pub(crate) fn is_empty(&self) -> bool {
        self.item_filter().is_none() && self.wide_selectors().is_empty()
    }

    /// `new_name` is the value of `--as`.
    pub(crate) fn to_selectors(&self, new_name: Option<String>) -> Result<SelectorSet, Failure> {
        let mut selectors = self.wide_selectors();
        selectors.dedup();
        if let Some(filter) = self.item_filter() {
            if selectors.is_empty() {
                selectors.push(new_selector("space", DEFAULT_SPACE, ItemFilter::All));
            }
            match &mut selectors[..] {
                [Selector::Dataset { selection, .. }] if selection.items == ItemFilter::All => {
                    selection.items = filter
                }
                _ => {
                    let why = "--prefix and --key narrow one dataset: select at most one, and neither --app nor --file";
                    return Err(Failure::Usage(why.to_owned()));
                }
            }
        }
        // An unset variable in a script must not widen a restore to the whole dataset.
        if self.prefix.as_ref().is_some_and(|prefix| prefix.is_empty()) {
            return Err(Failure::Usage(
                "--prefix is empty: leave it out to select the whole dataset".to_owned(),
            ));
        }
        Ok(SelectorSet { selectors, new_name: new_name.map(|name| self.strip_own_bucket(name)) })
    }

    /// `--file` takes BUCKET/PATH, so its `--as` may too.
    fn strip_own_bucket(&self, name: String) -> String {
        let Some(Selector::Dataset { selection, .. }) = self.file.first() else { return name };
        name.strip_prefix(&format!("{}/", selection.dataset)).unwrap_or(&name).to_owned()
    }

    /// The flags as they were given, unquoted.
    pub(crate) fn to_flags(&self) -> Vec<String> {
        let mut flags = Vec::from_iter(self.wide_selectors().into_iter().map(|selector| match selector {
            Selector::Application(name) => format!("--app={name}"),
            Selector::Dataset { kind, selection } => match &selection.items {
                ItemFilter::Exact(path) => {
                    format!("--file={}/{}", selection.dataset, String::from_utf8_lossy(path))
                }
                _ => format!("--{kind}={}", selection.dataset),
            },
        }));
        flags.extend(self.prefix.iter().map(|prefix| format!("--prefix={}", prefix.display())));
        flags.extend(self.key.iter().map(|key| format!("--key={}", key.display())));
        flags
    }

    /// The selectors before `--prefix` or `--key` narrows them.
    fn wide_selectors(&self) -> Vec<Selector> {
        let mut selectors = self.file.clone();
        for (kind, names) in [
            ("space", &self.space),
            ("tree", &self.tree),
            ("redis-db", &self.redis_db),
            ("bucket", &self.bucket),
            ("topic", &self.topic),
        ] {
            selectors.extend(names.iter().map(|name| new_selector(kind, name, ItemFilter::All)));
        }
        selectors.extend(self.app.iter().cloned().map(Selector::Application));
        selectors
    }

    fn item_filter(&self) -> Option<ItemFilter> {
        let bytes = |text: &Option<OsString>| text.as_ref().map(|text| text.as_bytes().to_vec());
        bytes(&self.prefix).map(ItemFilter::Prefix).or(bytes(&self.key).map(ItemFilter::Exact))
    }
}

fn new_selector(kind: &'static str, dataset: &str, items: ItemFilter) -> Selector {
    Selector::Dataset { kind, selection: Selection { dataset: dataset.to_owned(), items } }
}

fn parse_database(text: &str) -> Result<String, &'static str> {
    match text.parse::<u16>() {
        Ok(number) => Ok(number.to_string()),
        Err(_) if text == "shared" => Ok(text.to_owned()),
        Err(_) => Err("expected a number, or shared"),
    }
}

fn parse_file(text: &str) -> Result<Selector, &'static str> {
    let parts = text.split_once('/').filter(|(bucket, path)| !bucket.is_empty() && !path.is_empty());
    let (bucket, path) = parts.ok_or("expected a bucket and a path, as in shop/logo.png")?;
    Ok(new_selector("bucket", bucket, ItemFilter::Exact(path.into())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{Args, Command, FromArgMatches};

    fn parse(line: &str) -> Option<SelectionArgs> {
        let command = SelectionArgs::augment_args(Command::new("restore").no_binary_name(true));
        SelectionArgs::from_arg_matches(&command.try_get_matches_from(line.split_whitespace()).ok()?).ok()
    }

    /// A selection has one spelling, and an ambiguous one is refused.
    #[test]
    fn flags_become_selectors() {
        let spell = |line| Some(parse(line)?.to_selectors(None).ok()?.to_string());
        assert_eq!(spell("--prefix a/").unwrap(), "--space default --prefix a/");
        assert_eq!(spell("--bucket b --key c/d").unwrap(), "--file b/c/d");
        assert_eq!(spell("--redis-db 03 --app shop --redis-db 3").unwrap(), "--app shop --redis-db 3");
        for line in [
            "--app shop --key a",
            "--file b/c --key a",
            "--space a --tree b --key c",
            "--file b/",
            "--prefix=",
        ] {
            assert_eq!(spell(line), None, "{line}");
        }
    }

    /// The new name of a file may begin with its bucket.
    #[test]
    fn a_file_is_renamed_within_its_bucket() {
        let args = parse("--file b/a").unwrap();
        assert_eq!(args.to_flags(), ["--file=b/a"]);
        for (given, path) in [("b/c", "c"), ("c", "c"), ("bb/c", "bb/c"), ("b/b/c", "b/c")] {
            assert_eq!(args.to_selectors(Some(given.into())).unwrap().new_name.unwrap(), path);
        }
    }
}
