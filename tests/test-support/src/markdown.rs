//! Turns the descriptions in the source into Markdown that GitHub and mdBook both show as written.

/// Characters that would start HTML, emphasis, a formula or a table's next cell.
const SPECIAL: &str = "\\<*~$|";

/// `text` as one line of prose. Its code spans stay, and its `--flags` become code, because mdBook would make dashes of them.
pub fn markdown_prose(text: &str) -> String {
    let line = Vec::from_iter(text.split_whitespace()).join(" ");
    let pieces = line.split('`').enumerate().map(|(index, piece)| match index % 2 {
        0 => Vec::from_iter(piece.split(' ').map(escape_word)).join(" "),
        _ => format!("`{piece}`"),
    });
    pieces.collect()
}

/// As [`markdown_prose`], for a table, where a bar ends the cell even within code.
pub fn markdown_cell(text: &str) -> String {
    markdown_prose(text).replace("\\|", "|").replace('|', "\\|")
}

fn escape_word(word: &str) -> String {
    if let Some((before, rest)) = word.split_once("--").filter(|(before, _)| ["", "("].contains(before)) {
        let end = rest.find(|it: char| !it.is_ascii_alphanumeric() && it != '-').unwrap_or(rest.len());
        return format!("{before}`--{}`{}", &rest[..end], escape_word(&rest[end..]));
    }
    let mut text = String::new();
    for character in word.chars() {
        // Only an underscore at the start of a word can open emphasis.
        if SPECIAL.contains(character) || (character == '_' && !text.ends_with(char::is_alphanumeric)) {
            text.push('\\');
        }
        text.push(character);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Markup is escaped outside code, and bars everywhere in a table.
    #[test]
    fn text_is_shown_as_written() {
        assert_eq!(
            markdown_prose("a <b>\n  `<c>|` _d_e * (--dry-run)."),
            r"a \<b> `<c>|` \_d_e \* (`--dry-run`)."
        );
        assert_eq!(markdown_cell("a|b `c|d`"), r"a\|b `c\|d`");
    }
}
