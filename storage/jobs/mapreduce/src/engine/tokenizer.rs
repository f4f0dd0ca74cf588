//! Splits text into words by [`TokenizerOptions`]: lower case, or letters only. Both rules follow Unicode and ignore the locale.

use super::error::Error;
use super::words::split_words;
use crate::extension::TokenizerOptions;
use regex::Regex;
use std::sync::LazyLock;

/// Combining marks belong to their letter: they are the vowels of Indic scripts, and accents in decomposed text.
static LETTERS: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"\p{L}[\p{L}\p{M}]*").expect("the pattern is valid"));

/// Calls `emit` with each word of `text`. Returns the number of words that it skipped as invalid UTF-8.
pub(crate) fn tokenize(
    text: &[u8],
    rules: TokenizerOptions,
    mut emit: impl FnMut(&[u8]) -> Result<(), Error>,
) -> Result<u64, Error> {
    let mut buffer = Vec::new();
    let mut emit = |word: &[u8]| {
        if !rules.lowercase {
            return emit(word);
        }
        if !word.is_ascii()
            && let Ok(word) = str::from_utf8(word)
        {
            return emit(word.to_lowercase().as_bytes());
        }
        buffer.clear();
        buffer.extend(word.iter().map(u8::to_ascii_lowercase));
        emit(&buffer)
    };
    let mut skipped = 0;
    for word in split_words(text) {
        if !rules.letters_only {
            emit(word)?;
        } else if word.is_ascii() {
            let runs = word.split(|byte| !byte.is_ascii_alphabetic());
            runs.filter(|run| !run.is_empty()).try_for_each(&mut emit)?;
        } else if let Ok(word) = str::from_utf8(word) {
            LETTERS.find_iter(word).try_for_each(|run| emit(run.as_str().as_bytes()))?;
        } else {
            skipped += 1;
        }
    }
    Ok(skipped)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tokens(text: &[u8], lowercase: bool, letters_only: bool) -> (String, u64) {
        let mut all = Vec::new();
        let skipped = tokenize(text, TokenizerOptions { lowercase, letters_only }, |word| {
            all.push(String::from_utf8_lossy(word).into_owned());
            Ok(())
        });
        (all.join(" "), skipped.unwrap())
    }

    /// Each rule works alone and with the other, in any script, and a word that is not UTF-8 is never cut into pieces.
    #[test]
    fn rules_follow_unicode() {
        let text = "The the, “Über”—ΟΔΟΣ don't 42 e\u{301}t हिंदी".as_bytes();
        assert_eq!(tokens(text, true, true).0, "the the über οδος don t e\u{301}t हिंदी");
        assert_eq!(tokens(text, false, true).0, "The the Über ΟΔΟΣ don t e\u{301}t हिंदी");
        assert_eq!(tokens("The THE, Über".as_bytes(), true, false).0, "the the, über");
        assert_eq!(tokens(b"A na\xefve B", true, true), ("a b".to_owned(), 1));
    }
}
