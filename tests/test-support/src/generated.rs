//! Keeps the generated pages of the manual equal to their source. A test fails on a page that is out of date, and rewrites it
//! instead if `UPDATE_DOCS` is set.

const UPDATE_VARIABLE: &str = "UPDATE_DOCS";

/// A generated part of a page lies between `<!-- generated: KEY -->` and [`PART_END`], each on a line of its own.
const PART_START: &str = "<!-- generated: ";
const PART_END: &str = "<!-- end generated -->";

/// Checks that the whole page at `path`, which starts at the test's package, is `wanted`.
pub fn assert_generated_page(path: &str, wanted: &str) {
    let found = std::fs::read_to_string(path).unwrap_or_default();
    if found == wanted {
        return;
    }
    if std::env::var_os(UPDATE_VARIABLE).is_some() {
        return std::fs::write(path, wanted).unwrap_or_else(|error| panic!("{path}: {error}"));
    }
    let same = found.lines().zip(wanted.lines()).take_while(|(found, wanted)| found == wanted).count();
    let [found, wanted] = [found.as_str(), wanted].map(|text| text.lines().nth(same).unwrap_or("(the end)"));
    panic!(
        "{path} is out of date: run this test with {UPDATE_VARIABLE}=1 to rewrite it. Line {}:\n  page:   {found}\n  source: {wanted}",
        same + 1
    );
}

/// Checks that each generated part of the page at `path` is what `generate` returns for its key. The rest is written by hand.
pub fn assert_generated_parts(path: &str, generate: impl FnMut(&str) -> String) {
    assert_generated_page(path, &fill_parts(crate::read_page(path), generate));
}

fn fill_parts(page: &str, mut generate: impl FnMut(&str) -> String) -> String {
    let mut pieces = page.split(PART_START);
    let mut text = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let (key, rest) = piece.split_once(" -->\n").expect("a part's marker ends its line");
        let (_, prose) = rest.split_once(PART_END).unwrap_or_else(|| panic!("{key} lacks {PART_END}"));
        text += &format!("{PART_START}{key} -->\n\n{}\n\n{PART_END}{prose}", generate(key).trim());
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Only the text between the markers is replaced, and a second pass changes nothing.
    #[test]
    fn prose_survives() {
        let page = "a\n<!-- generated: one two -->\nold\n<!-- end generated -->\nb\n";
        let filled = fill_parts(page, str::to_uppercase);
        assert_eq!(filled, "a\n<!-- generated: one two -->\n\nONE TWO\n\n<!-- end generated -->\nb\n");
        assert_eq!(fill_parts(&filled, str::to_uppercase), filled);
    }
}
