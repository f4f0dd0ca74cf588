//! Draws a history as one page that needs nothing else: a lane for each client, from left to right in
//! the order of events, with the order that the checker found and the place where it breaks.

use crate::drawing::{Bar, Drawing, OperationFit, shown, state_text};
use crate::register::State;
use crate::{Core, Failure, History};
use std::collections::BTreeMap;

/// How wide the place between two events is, in pixels: a short operation's label fits.
const EVENT_WIDTH: usize = 110;
/// How high a row of bars is, in pixels.
const ROW_HEIGHT: usize = 34;

const STYLE: &str = "
body { font: 14px/1.5 system-ui, sans-serif; margin: 24px; color: #1c2330; background: #fff; }
h1 { font-size: 20px; margin: 0 0 4px; }
h2 { font-size: 15px; margin: 20px 0 4px; }
code { font: 13px ui-monospace, monospace; background: #f0f2f5; padding: 1px 4px; border-radius: 3px; }
.chart { position: relative; overflow-x: auto; border: 1px solid #d5dae2; border-radius: 6px; }
.lanes { position: relative; }
.lane { position: relative; border-bottom: 1px solid #e6e9ee; }
.lane > strong { position: sticky; left: 0; z-index: 2; display: inline-block; width: 84px; padding: 6px 8px;
  background: #fffd; font-weight: 600; }
.bar { position: absolute; height: 26px; line-height: 26px; padding: 0 6px; box-sizing: border-box;
  overflow: hidden; white-space: nowrap; text-overflow: ellipsis; border-radius: 4px;
  border: 1px solid #a9b2c0; background: #e9ecf1; }
.bar i { font-style: normal; font-weight: 700; margin-right: 5px; }
.bar.prefix { background: #d3efdb; border-color: #4e9d68; }
.bar.stuck { background: #f8c9c5; border: 2px solid #c0281c; line-height: 24px; }
.bar.candidate { background: #fde6c4; border-color: #cf8a1d; }
.open { border-style: dashed; border-right: none; border-radius: 4px 0 0 4px; }
.break { position: absolute; top: 0; bottom: 0; width: 0; border-left: 2px dashed #c0281c; z-index: 1; }
.key span { display: inline-block; margin-right: 18px; }
.key span::before { content: ''; display: inline-block; width: 12px; height: 12px; margin-right: 5px;
  border: 1px solid #8892a0; background: var(--colour); vertical-align: -1px; }
li.stuck { color: #a51d12; }
";

/// The page of `history`'s failure, which must be its own: shrink the history first where it is large.
pub fn page(history: &History, failure: &Failure) -> String {
    let drawing = Drawing::of(history, &failure.key, Some(&failure.core));
    let body = drawing.summary(&failure.core) + &drawing.chart() + &drawing.order(&failure.core);
    document("Not linearizable", &failure.key, &body)
}

/// The page of the operations on `key`, in a history that was found linearizable.
pub fn linearizable_page(history: &History, key: &[u8]) -> String {
    let summary = "<p>One order of these operations explains all their answers. Dashed ones have an unknown outcome: they may \
                   take effect at any later time, or never.</p>\n";
    document("Linearizable", key, &(summary.to_owned() + &Drawing::of(history, key, None).chart()))
}

fn document(verdict: &str, key: &[u8], body: &str) -> String {
    let key = escape(&shown(key));
    format!(
        "<!DOCTYPE html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n\
         <title>{verdict}: {key}</title>\n\
         <style>{STYLE}</style>\n</head>\n<body>\n<h1>{verdict}: key <code>{key}</code></h1>\n{body}</body>\n</html>\n"
    )
}

impl Drawing<'_> {
    fn summary(&self, core: &Core<State>) -> String {
        let states: Vec<String> =
            self.possible_states().iter().map(|state| format!("<code>{}</code>", escape(state))).collect();
        format!(
            "<p>No order of these operations explains their answers. {} of {} can be put into one (green, \
             numbered); then {} would have to take effect before its answer came, and does not fit (red). \
             Other operations that could come next do not fit either (orange). Dashed ones have an unknown \
             outcome: they may take effect at any later time, or never.</p>\n\
             <p>The key could then be: {}</p>\n",
            core.prefix.len(),
            self.bars.len(),
            format_args!("<code>{}</code>", escape(&self.label(core.stuck))),
            states.join(", or ")
        )
    }

    fn chart(&self) -> String {
        let columns = 2 + self.bars.values().map(|bar| bar.to.unwrap_or(bar.from)).max().unwrap_or(0);
        let x = |column: usize| 100 + column * EVENT_WIDTH;
        let mut lanes: BTreeMap<u64, Vec<(usize, &Bar)>> = BTreeMap::new();
        for (&place, bar) in &self.bars {
            lanes.entry(bar.process).or_default().push((place, bar));
        }
        let mut chart =
            format!("<div class=\"chart\"><div class=\"lanes\" style=\"width:{}px\">\n", x(columns));
        if let Some(column) = self.core.and_then(|core| self.bars.get(&core.stuck)?.to) {
            chart += &format!("<div class=\"break\" style=\"left:{}px\"></div>\n", x(column));
        }
        for (process, bars) in lanes {
            // The bars of a process follow each other, but an open one leaves no room behind it.
            let (mut rows, mut next_row) = (0, 0);
            let mut drawn = String::new();
            for (place, bar) in bars {
                let row = next_row;
                (rows, next_row) = (row + 1, row + usize::from(bar.to.is_none()));
                let (left, right) = (x(bar.from), x(bar.to.unwrap_or(columns)));
                let style =
                    format!("left:{left}px;top:{}px;width:{}px", 4 + row * ROW_HEIGHT, right - left - 4);
                drawn += &self.bar(place, bar, &style);
            }
            let height = rows * ROW_HEIGHT;
            chart += &format!(
                "<div class=\"lane\" style=\"height:{height}px\"><strong>client {process}</strong>\n\
                 {drawn}</div>\n"
            );
        }
        chart + "</div></div>\n"
    }

    fn bar(&self, place: usize, bar: &Bar, style: &str) -> String {
        let (class, order) = match self.fit(place) {
            OperationFit::Ordered(order) => ("prefix", Some(order)),
            OperationFit::Stuck => ("stuck", None),
            OperationFit::Candidate => ("candidate", None),
            OperationFit::Other => ("other", None),
        };
        let open = if bar.to.is_none() { " open" } else { "" };
        let number = order.map_or(String::new(), |order| format!("<i>{order}</i>"));
        let (title, label) = (escape(&self.tooltip(place)), escape(&self.label(place)));
        format!(
            "<div class=\"bar {class}{open}\" style=\"{style}\" title=\"{title}\">{number}{label}</div>\n"
        )
    }

    fn order(&self, core: &Core<State>) -> String {
        let item = |class: &str, place: usize, then: &str| {
            let process = self.bars.get(&place).map_or(0, |bar| bar.process);
            let (label, then) = (escape(&self.label(place)), escape(then));
            format!("<li{class}>client {process}: <code>{label}</code>{then}</li>\n")
        };
        let mut order = String::from("<h2>The longest order that fits</h2>\n<ol>\n");
        for (&place, state) in core.prefix.iter().zip(self.states()) {
            order += &item("", place, &format!(", then the key is {}", state_text(&state)));
        }
        order += &item(" class=\"stuck\"", core.stuck, " does not fit");
        order
            + "</ol>\n<p class=\"key\"><span style=\"--colour:#d3efdb\">in the order</span>\
               <span style=\"--colour:#f8c9c5\">does not fit, and cannot wait</span>\
               <span style=\"--colour:#fde6c4\">does not fit now</span>\
               <span style=\"--colour:#e9ecf1\">later, unknown or failed</span></p>\n"
    }
}

fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for it in text.chars() {
        match it {
            '&' => escaped += "&amp;",
            '<' => escaped += "&lt;",
            '>' => escaped += "&gt;",
            '"' => escaped += "&quot;",
            _ => escaped.push(it),
        }
    }
    escaped
}
