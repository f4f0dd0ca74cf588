//! The page of one key: its value and an edit form. A conflicting edit is rejected, and the page shows the current value
//! beside the user's input.

use crate::cluster_view::ClusterView;
use crate::form::{FormFields, build_url, build_url_in_space};
use crate::format;
use crate::notation::{self, ByteNotation};
use crate::pages::keys::NOTATIONS;
use axum::http::StatusCode;
use client::{Client, Error, FailureOutcome, Revision, Value, Version, WritePrecondition};
use maud::{Markup, html};
use proto::{GroupId, shard_of};

/// Longer values are shown truncated and offered as a download: they are too large for a form.
const EDITED_BYTES_MAX: usize = 64_000;

/// The label for a successful save.
const SAVED: &str = "Saved";

/// How much of a long value is shown.
const SHOWN_BYTES: usize = 2 << 10;

/// The response to a request about a key.
pub(crate) enum KeyPageResponse {
    /// A page.
    Page(StatusCode, Markup),
    /// A redirect.
    Redirect(String),
}

impl KeyPageResponse {
    /// The status for the audit log: a redirect follows a successful change.
    pub(crate) fn audit_status(&self) -> StatusCode {
        match self {
            Self::Page(status, _) => *status,
            Self::Redirect(_) => StatusCode::OK,
        }
    }
}

/// A key's page: its current value and the user's edit.
struct KeyEditorPage<'a> {
    /// The space that the key is in; empty for `default`.
    space: &'a str,
    key: &'a [u8],
    holds: CurrentKeyValue<'a>,
    /// The key's version when the form was rendered; only that version is overwritten or deleted. `None` if the key did not
    /// exist.
    base: Option<(Version, Revision)>,
    /// How the value is written in the form.
    notation: ByteNotation,
    /// The form's content.
    written: String,
    /// The success or error message at the top of the page.
    notice: Option<(&'static str, String)>,
    /// Set if the form shows the user's input after a conflict.
    has_conflict: bool,
}

/// What a key holds now.
#[derive(Clone, Copy)]
enum CurrentKeyValue<'a> {
    Value(&'a Value),
    /// It does not exist.
    Nothing,
    /// The value was not read.
    Unknown,
}

impl<'a> CurrentKeyValue<'a> {
    fn from_value(value: Option<&'a Value>) -> Self {
        value.map_or(Self::Nothing, Self::Value)
    }

    fn value_bytes(self) -> &'a [u8] {
        match self {
            Self::Value(value) => &value.bytes,
            Self::Nothing | Self::Unknown => &[],
        }
    }

    fn base_version(self) -> Option<(Version, Revision)> {
        match self {
            Self::Value(value) => Some((value.version, value.revision)),
            Self::Nothing | Self::Unknown => None,
        }
    }
}

/// Shows the key that `fields` name.
pub(crate) async fn show_key(client: &Client, fleet: &ClusterView, fields: &FormFields) -> KeyPageResponse {
    let key = match fields.decode_field("key") {
        Ok(key) if !key.is_empty() => key,
        Ok(_) => return bad_request_page("A key has at least one byte."),
        Err(why) => return bad_request_page(&why),
    };
    match client.get(&key).await {
        Ok(value) => {
            let word =
                fields.field_number("saved").map(|version| (SAVED, format!("That made version {version}.")));
            let holds = CurrentKeyValue::from_value(value.as_ref());
            let (notation, written) =
                encode_for_form(holds.value_bytes(), ByteNotation::from_name(fields.field_text("show")));
            let base = holds.base_version();
            let space = fields.field_text("space");
            let sheet = KeyEditorPage {
                space,
                key: &key,
                holds,
                base,
                notation,
                written,
                notice: word,
                has_conflict: false,
            };
            KeyPageResponse::Page(StatusCode::OK, sheet.render(fleet))
        }
        Err(error) => error_page("Not read", &error),
    }
}

/// Executes the submitted form for the key named in `asked`: saves its value or deletes it.
pub(crate) async fn save_or_delete_key(
    client: &Client,
    fleet: &ClusterView,
    form: &FormFields,
    sent: &FormFields,
) -> KeyPageResponse {
    let Some(key) = form.field_bytes("key").filter(|key| !key.is_empty()) else {
        return bad_request_page("A key has at least one byte.");
    };
    let space = form.field_text("space");
    let base = sent.field_number("version").map(Version).zip(sent.field_number("revision").map(Revision));
    let expect = base.map_or(WritePrecondition::Absent, |(version, revision)| WritePrecondition::Exactly {
        version,
        revision,
    });
    if sent.field_text("do") == "delete" {
        return match client.delete_if(key, expect).await {
            Ok(_) | Err(Error::NotFound) => {
                KeyPageResponse::Redirect(build_url_in_space(space, "/keys", &[("deleted", key)]))
            }
            Err(Error::VersionMismatch { .. }) => conflict_page(client, fleet, (space, key), None).await,
            Err(error) => error_page(failure_label("Not deleted", &error), &error),
        };
    }
    let notation = ByteNotation::from_name(sent.field_text("as")).unwrap_or(ByteNotation::Text);
    let Some(written) = sent.field_bytes("value").and_then(|value| str::from_utf8(value).ok()) else {
        return bad_request_page("The form has no value, or one that is not UTF-8 text.");
    };
    let written = written.to_owned();
    let word = match notation.decode(&written) {
        Ok(value) => match client.put_if(key, &value, expect).await {
            Ok(written) => {
                let (version, show) = (written.version.0.to_string(), notation.name());
                let fields = [("key", key), ("saved", version.as_bytes()), ("show", show.as_bytes())];
                return KeyPageResponse::Redirect(build_url_in_space(space, "/keys/key", &fields));
            }
            Err(Error::VersionMismatch { .. }) => {
                return conflict_page(client, fleet, (space, key), Some((notation, written))).await;
            }
            Err(error) => (failure_label("Not saved", &error), error.to_string()),
        },
        Err(why) => ("Not saved", why),
    };
    // Keep the user's input, and keep the save conditional on the original version.
    let sheet = KeyEditorPage {
        space,
        key,
        holds: CurrentKeyValue::Unknown,
        base,
        notation,
        written,
        notice: Some(word),
        has_conflict: false,
    };
    KeyPageResponse::Page(StatusCode::UNPROCESSABLE_ENTITY, sheet.render(fleet))
}

/// Encodes `content` for the form, in the `wished` notation unless that would not round-trip.
fn encode_for_form(content: &[u8], wished: Option<ByteNotation>) -> (ByteNotation, String) {
    let notation = wished.filter(|wished| !wished.is_text()).unwrap_or_else(|| ByteNotation::detect(content));
    (notation, notation.encode(&content[..content.len().min(EDITED_BYTES_MAX)]))
}

/// Returns `not_done`, unless the outcome is unknown.
fn failure_label(not_done: &'static str, error: &Error) -> &'static str {
    if error.outcome() == FailureOutcome::Unknown { "Perhaps done" } else { not_done }
}

/// The page for a version conflict: the current value beside the user's input.
async fn conflict_page(
    client: &Client,
    fleet: &ClusterView,
    (space, key): (&str, &[u8]),
    typed: Option<(ByteNotation, String)>,
) -> KeyPageResponse {
    let value = match client.get(key).await {
        Ok(value) => value,
        Err(error) => return error_page("Not changed: another client wrote first", &error),
    };
    let what = if value.is_some() { "changed" } else { "deleted" };
    let word = Some(("Not done", format!("The key was {what} by another client in the meantime.")));
    let (is_overtaken, holds) = (typed.is_some(), CurrentKeyValue::from_value(value.as_ref()));
    let (notation, written) = typed.unwrap_or_else(|| encode_for_form(holds.value_bytes(), None));
    let sheet = KeyEditorPage {
        space,
        key,
        holds,
        base: holds.base_version(),
        notation,
        written,
        notice: word,
        has_conflict: is_overtaken,
    };
    KeyPageResponse::Page(StatusCode::CONFLICT, sheet.render(fleet))
}

/// The page for a change that the reader's token does not allow.
pub(crate) fn forbidden_page(why: &str) -> KeyPageResponse {
    let page = html! { section.opening { h1 { "Not allowed" } p.below role="alert" { (why) } } };
    KeyPageResponse::Page(StatusCode::FORBIDDEN, page)
}

fn bad_request_page(why: &str) -> KeyPageResponse {
    let page = html! {
        section.opening { h1 { "No such key" } p.below { (why) } p.next { a.button href="/keys" { "All keys" } } }
    };
    KeyPageResponse::Page(StatusCode::BAD_REQUEST, page)
}

fn error_page(what: &str, error: &Error) -> KeyPageResponse {
    let page = html! { section.opening { h1 { (what) } p.below role="alert" { (error.to_string()) } } };
    KeyPageResponse::Page(StatusCode::SERVICE_UNAVAILABLE, page)
}

impl KeyEditorPage<'_> {
    fn render(&self, fleet: &ClusterView) -> Markup {
        let is_long = self.holds.value_bytes().len() > EDITED_BYTES_MAX;
        html! {
            section.opening {
                p.soft.above {
                    a href=(build_url_in_space(self.space, "/keys", &[])) { "Keys" @if !self.space.is_empty() { " in " (self.space) } }
                }
                h1.key-name { (notation::render_preview(self.key, 400)) }
                (self.render_metadata(fleet))
                @if let Some((what, why)) = &self.notice { p.next role="status" { span class=(if *what == SAVED { "done" } else { "trouble" }) { (what) } " " (why) } }
            }
            @if is_long && !self.has_conflict { (self.render_large_value()) } @else { (self.render_editor()) }
            @if let CurrentKeyValue::Value(value) = self.holds { (self.render_delete_form(value)) }
        }
    }

    /// A link to a route for this key.
    fn key_route_url(&self, path: &str, more: &[(&str, &[u8])]) -> String {
        let key = [("key", self.key)];
        build_url_in_space(self.space, path, &key.iter().chain(more).copied().collect::<Vec<_>>())
    }

    fn render_metadata(&self, fleet: &ClusterView) -> Markup {
        let shard = (fleet.map.shard_map.shards > 0).then(|| shard_of(self.key, fleet.map.shard_map.shards));
        let group = shard.and_then(|shard| fleet.map.shard_map.group_of_shard(shard.0));
        let leader = group.and_then(|group| fleet.group(GroupId(group))?.leader);
        html! {
            dl.facts {
                @match self.holds {
                    CurrentKeyValue::Value(value) => {
                        div { dt { "version" } dd { (format::format_count(value.version.0)) } }
                        div { dt { "size" } dd { (format::format_bytes(value.bytes.len() as u64)) } }
                    }
                    CurrentKeyValue::Nothing => { div { dt { "version" } dd { "none: the key does not exist" } } }
                    CurrentKeyValue::Unknown => {}
                }
                @if let Some(shard) = shard {
                    div { dt { "shard" } dd { a href=(build_url("/shards", &[("shard", shard.0.to_string().as_bytes())])) { (shard.0) } } }
                }
                @if let Some(group) = group { div { dt { "group" } dd { (group) } } }
                @if let Some(leader) = leader { div { dt { "leader" } dd { "node " (leader.0) } } }
            }
        }
    }

    fn render_editor(&self) -> Markup {
        let rows = self.written.lines().count().clamp(4, 24);
        html! {
            section {
                @if self.has_conflict { (self.render_current_value()) }
                form method="post" action=(self.key_route_url("/keys/key", &[])) data-keeps {
                    (self.render_version_fields())
                    input type="hidden" name="as" value=(self.notation.name());
                    label for="value" {
                        @if self.has_conflict { "What you typed" } @else { "Value" }
                        @if !self.notation.is_text() { ", in " (self.notation.name()) }
                    }
                    // HTML parsers drop a leading newline.
                    textarea #value name="value" rows=(rows) spellcheck="false" autocapitalize="none" { "\n" (self.written) }
                    div.actions {
                        button.primary name="do" value="save" {
                            @if self.has_conflict { "Save it all the same" } @else if self.base.is_none() { "Create" } @else { "Save" }
                        }
                        @if let CurrentKeyValue::Value(_) = self.holds { (self.render_notation_links()) }
                    }
                }
            }
        }
    }

    /// Shows the current value after a conflict.
    fn render_current_value(&self) -> Markup {
        let content = self.holds.value_bytes();
        let short = &content[..content.len().min(SHOWN_BYTES)];
        html! {
            div.there {
                @if let CurrentKeyValue::Value(value) = self.holds {
                    h2 { "What is there: version " (value.version.0) }
                    pre.bytes { (ByteNotation::detect(content).encode(short)) @if short.len() < content.len() { " …" } }
                } @else {
                    h2 { "Nothing is there" }
                }
                p { a href=(self.key_route_url("/keys/key", &[])) { "Keep what is there" } }
            }
        }
    }

    /// Hidden fields with the version on which the edit is based.
    fn render_version_fields(&self) -> Markup {
        html! {
            @if let Some((version, revision)) = self.base {
                input type="hidden" name="version" value=(version.0);
                input type="hidden" name="revision" value=(revision.0);
            }
        }
    }

    fn render_notation_links(&self) -> Markup {
        let content = self.holds.value_bytes();
        let as_text = ByteNotation::detect(content).is_text() && !self.notation.is_text();
        let is_open =
            |notation: &ByteNotation| if notation.is_text() { as_text } else { *notation != self.notation };
        let to =
            |notation: ByteNotation| self.key_route_url("/keys/key", &[("show", notation.name().as_bytes())]);
        html! {
            @for notation in NOTATIONS.into_iter().filter(is_open) {
                a.button href=(to(notation)) { "As " (notation.name()) }
            }
            a.button href=(self.key_route_url("/keys/value", &[])) download { "Download" }
        }
    }

    fn render_large_value(&self) -> Markup {
        let content = self.holds.value_bytes();
        html! {
            section {
                h2 { "The value begins" }
                pre.bytes { (ByteNotation::detect(content).encode(&content[..SHOWN_BYTES])) " …" }
                p.soft.below { "Values of more than " (format::format_bytes(EDITED_BYTES_MAX as u64)) " are not edited here." }
                p.next { a.button href=(self.key_route_url("/keys/value", &[])) download { "Download" } }
            }
        }
    }

    fn render_delete_form(&self, value: &Value) -> Markup {
        html! {
            section {
                details.ask {
                    summary { "Delete …" }
                    form method="post" action=(self.key_route_url("/keys/key", &[])) {
                        (self.render_version_fields())
                        span { "Delete this key and version " (value.version.0) " of its value?" }
                        button name="do" value="delete" { "Delete" }
                        a href=(self.key_route_url("/keys/key", &[])) { "Keep it" }
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view(value: Option<&[u8]>, typed: Option<&str>) -> String {
        let value = value.map(|bytes| Value {
            bytes: bytes.to_vec().into(),
            version: Version(5),
            revision: Revision(41),
        });
        let holds = CurrentKeyValue::from_value(value.as_ref());
        let (notation, written) = encode_for_form(holds.value_bytes(), None);
        let (written, is_overtaken) = (typed.map_or(written, str::to_owned), typed.is_some());
        let sheet = KeyEditorPage {
            space: "",
            key: b"</h1><a b>",
            holds,
            base: holds.base_version(),
            notation,
            written,
            notice: None,
            has_conflict: is_overtaken,
        };
        sheet.render(&ClusterView::default()).into_string()
    }

    /// The form holds any value unchanged, and escapes markup in it.
    #[test]
    fn values_stay_text() {
        let page = view(Some(b"\n</textarea><script>alert(1)</script>"), None);
        assert!(page.contains(">\n\n&lt;/textarea&gt;&lt;script&gt;"), "{page}");
        assert!(!page.contains("<script") && page.matches("</h1>").count() == 1, "{page}");
        assert!(
            page.contains("name=\"version\" value=\"5\"") && page.contains("name=\"revision\" value=\"41\"")
        );
        assert!(view(Some(b"\xff\x00"), None).contains("\nff 00</textarea>"));
    }

    /// A conflicting edit shows both values, and saving again overwrites only the version shown.
    #[test]
    fn overtaken_changes_show_both() {
        let page = view(Some(b"<theirs>"), Some("<mine>"));
        assert!(page.contains("&lt;theirs&gt;") && page.contains("\n&lt;mine&gt;</textarea>"), "{page}");
        let gone = view(None, Some("mine"));
        assert!(gone.contains("Nothing is there") && !gone.contains("name=\"version\""), "{gone}");
    }
}
