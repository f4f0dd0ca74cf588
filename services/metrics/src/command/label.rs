//! A label on the command line.

pub(super) fn parse_label(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE, such as team=db")?;
    Ok((name.to_owned(), value.to_owned()))
}
