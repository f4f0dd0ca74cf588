//! The list of keys, page by page.

use crate::form::{FormFields, build_url_in_space};
use crate::format;
use crate::notation::{self, ByteNotation};
use client::{Client, Page, Range};
use maud::{Markup, html};
use proto::DEFAULT_SPACE;

/// Keys on a page.
const KEYS: u32 = 50;

/// How many characters of a key and of a value the list shows.
const KEY_LETTERS: usize = 80;
const VALUE_LETTERS: usize = 120;

/// The notations in which a user can enter a key.
pub(crate) const NOTATIONS: [ByteNotation; 3] = [ByteNotation::Text, ByteNotation::Hex, ByteNotation::Base64];

/// Renders the key list that `fields` request; `spaces` names all spaces.
pub(crate) async fn render_page(client: &Client, spaces: &[String], fields: &FormFields) -> Markup {
    let listed = match fields.decode_field("prefix") {
        Ok(prefix) => list_keys(client, prefix, fields.field_bytes("after")).await,
        Err(why) => Err(why),
    };
    html! {
        section.opening {
            h1 { "Keys" }
            @if let Some(key) = fields.field_bytes("deleted") { p.below role="status" { "Deleted: " (notation::render_preview(key, KEY_LETTERS)) } }
            form.asks.next method="get" action="/keys" {
                (render_space_selector(spaces, fields))
                div.grows {
                    label for="prefix" { "That start with" }
                    input #prefix type="search" name="prefix" value=(fields.field_text("prefix")) autocapitalize="none" spellcheck="false";
                }
                (render_notation_selector("prefix-as", fields))
                button { "Show" }
            }
            (render_add_key_form(fields))
        }
        section {
            @match &listed {
                Ok(listed) if listed.records.is_empty() => { (render_empty_list(fields)) }
                Ok(listed) => { (render_key_table(listed, fields.field_text("space"))) (render_next_page_link(listed, fields)) }
                Err(why) => { p role="alert" { span.trouble { "Not listed" } " " (why) } }
            }
        }
    }
}

async fn list_keys(client: &Client, prefix: Vec<u8>, after: Option<&[u8]>) -> Result<Page, String> {
    let after = after.map(|after| after.to_vec().into());
    let range = Range { after, page_records: KEYS, ..Range::prefix(prefix) };
    let page = client.scan(range).next_page().await.map_err(|error| error.to_string())?;
    Ok(page.unwrap_or(Page { records: Vec::new(), cursor: None }))
}

fn render_key_table(listed: &Page, space: &str) -> Markup {
    html! {
        div.wide tabindex="0" role="region" aria-label="Keys" {
            table.rows.keys {
                thead { tr { th { "key" } th { "value" } th.number { "size" } th.number { "version" } } }
                tbody {
                    @for record in &listed.records {
                        tr {
                            td { a href=(build_url_in_space(space, "/keys/key", &[("key", &record.key)])) { (notation::render_preview(&record.key, KEY_LETTERS)) } }
                            td.cut { (notation::render_preview(&record.value, VALUE_LETTERS)) }
                            td.number { (format::format_bytes(record.value.len() as u64)) }
                            td.number { (format::format_count(record.version.0)) }
                        }
                    }
                }
            }
        }
    }
}

fn render_next_page_link(listed: &Page, fields: &FormFields) -> Markup {
    let more = |after: &[u8]| {
        let (prefix, notation) = (fields.field_text("prefix").as_bytes(), fields.field_text("as").as_bytes());
        build_url_in_space(
            fields.field_text("space"),
            "/keys",
            &[("prefix", prefix), ("as", notation), ("after", after)],
        )
    };
    html! { @if let Some(cursor) = &listed.cursor { p.next { a.button href=(more(cursor)) { "Next keys" } } } }
}

fn render_empty_list(fields: &FormFields) -> Markup {
    html! {
        div.empty {
            @if fields.field_text("prefix").is_empty() && fields.field_bytes("after").is_none() {
                h2 { "There are no keys yet" }
                p.soft { "Add one above, or from the command line:" }
                pre { code { "flotilla kv put greeting hello" } }
            } @else {
                h2 { "No key starts so" }
                p.soft { "Keys are compared byte by byte: " code { "Notes/" } " and " code { "notes/" } " are two beginnings." }
            }
        }
    }
}

/// The form only opens the new key's page, where the user enters its value.
fn render_add_key_form(fields: &FormFields) -> Markup {
    html! {
        details.next {
            summary { "Add a key" }
            form.asks method="get" action="/keys/key" {
                @if !fields.field_text("space").is_empty() { input type="hidden" name="space" value=(fields.field_text("space")); }
                div.grows {
                    label for="key" { "Key" }
                    input #key name="key" required autocapitalize="none" autocomplete="off" spellcheck="false";
                }
                (render_notation_selector("key-as", &FormFields::default()))
                button { "Go on to its value" }
            }
        }
    }
}

/// The space selector, if there are several spaces. A link without a space means `default`.
fn render_space_selector(spaces: &[String], fields: &FormFields) -> Markup {
    let selected_space = fields.field_text("space");
    let others = || spaces.iter().filter(|name| *name != DEFAULT_SPACE);
    html! {
        @if others().next().is_some() || !selected_space.is_empty() {
            div {
                label for="space" { "In space" }
                select #space name="space" {
                    option value="" { (DEFAULT_SPACE) }
                    @for name in others() { option value=(name) selected[name == selected_space] { (name) } }
                }
            }
        }
    }
}

fn render_notation_selector(id: &str, fields: &FormFields) -> Markup {
    html! {
        div {
            label for=(id) { "Written as" }
            select id=(id) name="as" {
                @for notation in NOTATIONS {
                    option value=(notation.name()) selected[notation.name() == fields.field_text("as")] { (notation.name()) }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use client::{Record, Revision, Version};

    /// The list escapes all keys and values, and each link leads to its key.
    #[test]
    fn any_bytes_are_listed() {
        let record = |key: &'static [u8], value: &'static [u8]| Record {
            key: key.into(),
            value: value.into(),
            version: Version(3),
            revision: Revision(9),
        };
        let records = vec![record(b"<script>&", b"\"><img src=x>"), record(b"\xff\0", b"")];
        let page = render_key_table(&Page { records, cursor: None }, "").into_string();
        assert!(!page.contains("<script") && !page.contains("<img"), "{page}");
        assert!(
            page.contains("/keys/key?key=%3Cscript%3E%26\"") && page.contains("/keys/key?key=%FF%00\""),
            "{page}"
        );
    }
}
