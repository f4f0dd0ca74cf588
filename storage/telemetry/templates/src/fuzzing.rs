//! Any text as a template: it is refused, fails, or expands within the limit.

use crate::executor::OUTPUT_BYTES_MAX;
use crate::functions::Expander;
use crate::parser::Template;
use service_series::Labels;

/// Panics if the input shows a fault.
pub fn check(input: &[u8]) {
    let Ok(template) = Template::parse(&String::from_utf8_lossy(input)) else { return };
    let labels = Labels::from_pairs([("a", "é:80"), ("b", "1e3")]);
    let mut query = |_: &str| Ok([(labels.clone(), 1.5), (Labels::default(), f64::NAN)].into());
    let expanded =
        Expander::new(labels.clone(), "http://host/path", 1, &mut query).expand(&template, &labels, -0.25);
    assert!(expanded.unwrap_or_default().len() <= OUTPUT_BYTES_MAX);
}

/// The inputs that a search begins with.
pub fn samples() -> Vec<Vec<u8>> {
    let templates = [
        r#"a {{- $labels.a | stripPort | title }} {{ printf "%+08.2f %[1]e %q %*d" $value "\u00e9\x41" 3 0x1f -}} b"#,
        r#"{{ range $i, $s := query "up" | sortByLabel "a" }}{{ if gt $i 0 }}{{ break }}{{ else }}{{ $s }}{{ end }}{{ end }}"#,
        r#"{{ define "t" }}{{ .arg0 | humanizeDuration }}{{ end }}{{ template "t" args $labels.b 'c' }}{{/* é */}}"#,
        r#"{{ with $t := toTime 1e9 }}{{ ($t.Add (toDuration 1.5)).Format "Jan _2 15:04:05.000" }}{{ end }}"#,
        r#"{{ $x := reReplaceAll `(.)` "$1$1" .Labels.a }}{{ $x = slice $x 1 3 }}{{ or (index $x 0) (len $labels) }}"#,
    ];
    templates.map(Vec::from).into()
}
