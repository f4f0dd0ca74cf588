//! Shorthands with which the demonstrations build their timelines.

use common::btree::CollectBTree;
use lab_timeline::{Cell, LaneState, Message, Plot, Table};
use std::collections::BTreeMap;
use std::fmt::Display;

/// The name of the node at `index`; people count from 1.
pub(crate) fn node_name(index: usize) -> String {
    format!("n{}", index + 1)
}

/// `1 key`, `2 keys`.
pub(crate) fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// `a`, `a and b`, `a, b and c`.
pub(crate) fn listed(items: impl IntoIterator<Item = impl Display>) -> String {
    let items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    match items.split_last() {
        None => "nothing".to_owned(),
        Some((last, [])) => last.clone(),
        Some((last, others)) => format!("{} and {last}", others.join(", ")),
    }
}

pub(crate) fn rounded(value: f64, digits: i32) -> f64 {
    // Adding zero turns -0 into 0.
    (value * 10_f64.powi(digits)).round() / 10_f64.powi(digits) + 0.0
}

pub(crate) fn lane<'a>(role: &str, fields: impl IntoIterator<Item = (&'a str, String)>) -> LaneState {
    let fields = fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
    LaneState { role: role.to_owned(), fields, ..LaneState::default() }
}

pub(crate) fn cell(label: impl Display, colour: usize) -> Cell {
    Cell { label: label.to_string(), colour: colour as u64, ..Cell::default() }
}

pub(crate) fn message(from: usize, to: usize, label: impl Display) -> Message {
    Message { from, to, label: label.to_string(), is_lost: false }
}

/// `axes` are the labels of x and y.
pub(crate) fn plot(title: &str, axes: [&str; 2], lines: Vec<(String, Vec<(f64, f64)>)>) -> Plot {
    Plot { title: title.to_owned(), x_label: axes[0].to_owned(), y_label: axes[1].to_owned(), lines }
}

pub(crate) fn table(title: &str, columns: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> Table {
    let columns = columns.iter().map(|column| (*column).to_owned()).collect();
    Table { title: title.to_owned(), columns, rows: rows.into_iter().collect() }
}

pub(crate) fn results<'a>(figures: impl IntoIterator<Item = (&'a str, f64)>) -> BTreeMap<String, f64> {
    figures.into_iter().map(|(name, value)| (name.to_owned(), value)).collect_map()
}
