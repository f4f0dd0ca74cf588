//! Renders a self-contained HTML report with light and dark themes, without scripts or network access.

use crate::markup::escape_html;
use crate::plot::{COLOURS, Plot};
use crate::table::Table;

/// The style sheet, with [`COLOURS`] colours.
const STYLE: &str = "
:root { color-scheme: light dark; --ink: #1c2430; --faint: #66707d; --rule: #d5dae0; --paper: #fff;
  --c0: #1769c0; --c1: #d1570b; --c2: #15803d; --c3: #a3218e; --c4: #b1261f; --c5: #0e7c86; --c6: #7a5c00; --c7: #5b4fc9; }
@media (prefers-color-scheme: dark) { :root { --ink: #e4e8ee; --faint: #98a2b0; --rule: #343b46; --paper: #14181e;
  --c0: #6db0f7; --c1: #f59a5a; --c2: #62c98a; --c3: #e07fd2; --c4: #f28b84; --c5: #5cc6cf; --c6: #d3b84c; --c7: #a9a1f5; } }
body { font: 15px/1.5 system-ui, sans-serif; color: var(--ink); background: var(--paper); margin: 2rem auto; max-width: 75rem; padding: 0 1rem; }
h1 { font-size: 1.5rem; } h2 { font-size: 1.1rem; margin-top: 2rem; }
dl { display: grid; grid-template-columns: max-content 1fr; gap: .1rem 1rem; } dt { color: var(--faint); } dd { margin: 0; }
.plots { display: grid; grid-template-columns: repeat(auto-fit, minmax(min(100%, 32rem), 1fr)); gap: 1rem; } figure { margin: 0; }
svg { width: 100%; height: auto; font-size: 12px; } svg text { fill: var(--faint); } svg .title { fill: var(--ink); font-size: 14px; font-weight: 600; }
svg .grid { stroke: var(--rule); } polyline { fill: none; stroke-width: 2; } g line { stroke-width: 1.5; opacity: .6; }
figcaption { display: flex; flex-wrap: wrap; gap: 0 1rem; padding-left: 4rem; } figcaption span::before { content: \"\\25CF\"; margin-right: .3rem; }
figure p { margin: .3rem 0 1rem; padding-left: 4rem; }
.table { overflow-x: auto; } table { border-collapse: collapse; font-variant-numeric: tabular-nums; }
th, td { padding: .2rem .7rem; text-align: right; border-bottom: 1px solid var(--rule); white-space: nowrap; }
th { color: var(--faint); font-weight: 600; } th:first-child, td:first-child { text-align: left; }
";

/// The report's content, from top to bottom.
#[derive(Debug, Default)]
pub(crate) struct HtmlReport {
    title: String,
    /// What was measured, and on what, as HTML.
    facts: String,
    pub(crate) plots: Vec<Plot>,
    /// Each table under its heading, as HTML.
    tables: String,
}

impl HtmlReport {
    pub(crate) fn new(title: &str) -> Self {
        Self { title: title.to_owned(), ..Self::default() }
    }

    pub(crate) fn add_fact(&mut self, name: &str, fact: String) {
        self.facts += &format!("<dt>{}</dt><dd>{}</dd>\n", escape_html(name), escape_html(&fact));
    }

    pub(crate) fn add_table<R>(&mut self, heading: &str, table: &Table<R>) {
        let (heading, head) = (escape_html(heading), render_row("th", &table.column_names()));
        let body: String = table.rows().iter().map(|row| render_row("td", &table.cells(row))).collect();
        self.tables += &format!(
            "<h2>{heading}</h2>\n<div class=\"table\">\n<table>\n<thead>\n{head}</thead>\n<tbody>\n{body}</tbody>\n</table>\n</div>\n"
        );
    }

    /// The whole page.
    pub(crate) fn render(&self) -> String {
        let title = escape_html(&self.title);
        let mut page = format!(
            "<!DOCTYPE html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\"/>\n<meta name=\"viewport\" content=\"width=device-width, initial-scale=1\"/>\n<title>{title}</title>\n<style>{}</style>\n</head>\n<body>\n<h1>{title}</h1>\n<dl>\n",
            render_css()
        );
        page += &self.facts;
        page += "</dl>\n<div class=\"plots\">\n";
        self.plots.iter().for_each(|plot| page += &render_figure(plot));
        page + "</div>\n" + &self.tables + "</body>\n</html>\n"
    }
}

/// The style sheet plus the colour rules for lines, points and legends.
fn render_css() -> String {
    let colour = |index| {
        format!(
            ".c{index} {{ stroke: var(--c{index}); }} .c{index} circle {{ fill: var(--c{index}); }} span.c{index}::before {{ color: var(--c{index}); }}\n"
        )
    };
    STYLE.to_owned() + &(0..COLOURS).map(colour).collect::<String>()
}

fn render_figure(plot: &Plot) -> String {
    let mut figure = format!("<figure>\n{}<figcaption>", plot.render_svg());
    for (index, line) in plot.lines.iter().enumerate() {
        figure += &format!("<span class=\"c{}\">{}</span>", index % COLOURS, escape_html(&line.name));
    }
    figure += "</figcaption>\n";
    if let Some(sentence) = &plot.sentence {
        figure += &format!("<p>{}</p>\n", escape_html(sentence));
    }
    figure + "</figure>\n"
}

fn render_row(tag: &str, cells: &[String]) -> String {
    let cells: String = cells.iter().map(|cell| format!("<{tag}>{}</{tag}>", escape_html(cell))).collect();
    format!("<tr>{cells}</tr>\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plot::{PlotLine, PlotPoint};

    /// What is wrong with a page: elements that are not closed in their order, or bare signs in text.
    fn fault(page: &str) -> Option<String> {
        let body = page.strip_prefix("<!DOCTYPE html>\n")?;
        let mut open = Vec::new();
        let mut rest = body;
        while let Some(start) = rest.find('<') {
            let text = &rest[..start];
            let escapes = ["&amp;", "&lt;", "&gt;", "&quot;", "&#39;"];
            let bare = escapes.iter().fold(text.to_owned(), |text, escape| text.replace(escape, ""));
            if open.last() != Some(&"style") && bare.contains(['&', '>']) {
                return Some(format!("bare signs in {text:?}"));
            }
            let end = start + rest[start..].find('>')?;
            let tag = &rest[start + 1..end];
            if tag.matches('"').count() % 2 == 1 {
                return Some(format!("an attribute without an end in {tag:?}"));
            }
            let name = tag.trim_start_matches('/').split([' ', '/']).next()?;
            match (tag.starts_with('/'), tag.ends_with('/')) {
                (true, _) if open.pop() != Some(name) => return Some(format!("</{name}> closes another")),
                (false, false) => open.push(name),
                _ => {}
            }
            rest = &rest[end + 1..];
        }
        (!open.is_empty()).then(|| format!("{open:?} are left open"))
    }

    fn page() -> HtmlReport {
        let point = PlotPoint { at: 64, median: 1.0, min: 0.5, max: 2.0 };
        let lines = vec![PlotLine { name: "<b>\"x\" & 'y'".into(), points: vec![point] }];
        let plot = Plot::new("put, p99 < 1 ms".into(), "keys & more", lines);
        let mut table =
            Table::<()>::new(&[("NAME", 4, |()| "a<script>".into()), ("OPS/S", 5, |()| "1".into())]);
        table.add(());
        let mut page = HtmlReport::new("flotilla & <others>");
        page.add_fact("disk", "</dd><script src=\"http://evil\">".into());
        page.plots.push(Plot { sentence: Some("a < b".into()), ..plot });
        page.add_table("a > b", &table);
        page
    }

    /// The page is well formed whatever the words on it are, and loads nothing.
    #[test]
    fn pages_are_well_formed() {
        let html = page().render();
        assert_eq!(fault(&html), None, "{html}");
        for never in ["<script", "<link", "<img", "@import", "url("] {
            assert!(!html.contains(never), "{never} in {html}");
        }
        assert!(html.contains("&lt;script src=&quot;http://evil&quot;&gt;"), "words stay words");
        assert!(html.contains("<p>a &lt; b</p>"), "the plot's sentence");
        assert!(html.contains("<polyline") && html.contains("<td>a&lt;script&gt;</td>"));
    }

    /// The check itself finds what is not well formed.
    #[test]
    fn faults_are_found() {
        for bad in ["<p>", "<p></q>", "<p>a & b</p>", "<p>a > b</p>", "<p class=\"a></p>"] {
            assert!(fault(&format!("<!DOCTYPE html>\n{bad}")).is_some(), "{bad}");
        }
        assert_eq!(fault("<!DOCTYPE html>\n<p>a &amp; b<br/></p>"), None);
    }
}
