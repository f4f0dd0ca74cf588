//! The code of a transfer: six words out of 256, which is 48 random bits. A guess costs a request to a node, and a transfer
//! lasts a day.

use std::fmt;
use std::str::FromStr;

const WORDS_PER_CODE: usize = 6;

/// Common nouns with one usual spelling. Codes in use depend on them, so a word may be replaced only if the old one is still
/// accepted.
const WORDS: &str = "\
    acorn actor album almond anchor ankle apple apron arrow artist atlas autumn bacon badge balloon bamboo \
    banana banjo barrel basket beaver bedroom bicycle biscuit blanket blossom bonus bottle bracelet bridge broom bubble \
    bucket buffalo butter cabin cactus camel camera candle canoe canyon captain carpet carrot castle cherry chicken \
    chimney circle circus cliff clock cloud clover cobra coconut coffee comet compass copper cotton crayon cricket \
    crystal curtain daisy denim dentist diamond dinner doctor dolphin donkey dragon drum eagle echo elbow elephant \
    engine falcon farmer feather fence finger flag forest fossil fountain fox frog galaxy garden garlic ginger \
    giraffe glacier glove goat gorilla granite grape guitar hammer hamster harvest helmet hippo honey hotel igloo \
    insect island jacket jaguar jelly jigsaw jungle kangaroo kayak kettle kitchen kitten koala ladder lagoon lantern \
    laptop lemon leopard library lion lizard lobster magnet mango maple meadow melon mirror monkey mountain muffin \
    museum mushroom mustard napkin needle noodle nurse ocean octopus olive onion opera orange orbit ostrich otter \
    oven owl oyster palace panda parrot peanut pebble pelican pencil penguin pepper piano picnic pigeon pillow \
    pirate pizza planet pocket pony potato pretzel pumpkin puppy puzzle pyramid rabbit radio rainbow raven ribbon \
    river robot rocket saddle salad salmon sandwich scarf shadow shark shovel silver sister snake sofa spider \
    spinach sponge spoon squirrel statue sugar summer sunset swan table taxi teacher temple tennis thunder ticket \
    tiger toast tomato tornado tractor trumpet tulip tunnel turtle umbrella uncle unicorn valley vanilla velvet village \
    violin volcano waffle wagon wallet walnut walrus weasel whistle window winter wizard wolf yoga zebra zipper";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct TransferCode(String);

impl TransferCode {
    /// Draws from a cryptographic generator that the operating system seeds.
    pub(super) fn random() -> Self {
        let words: Vec<&str> = WORDS.split(' ').collect();
        Self(rand::random::<[u8; WORDS_PER_CODE]>().map(|index| words[usize::from(index)]).join("-"))
    }
}

impl FromStr for TransferCode {
    type Err = String;

    /// Accepts capitals, and spaces for hyphens.
    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.to_lowercase();
        let words: Vec<&str> = text.split(['-', ' ']).filter(|word| !word.is_empty()).collect();
        if words.len() != WORDS_PER_CODE {
            return Err(format!(
                "expected {WORDS_PER_CODE} words joined by hyphens, as `flotilla file send` prints them"
            ));
        }
        match words.iter().find(|word| !WORDS.split(' ').any(|known| known == **word)) {
            Some(unknown) => Err(format!("no code contains this word, so check its spelling: {unknown}")),
            None => Ok(Self(words.join("-"))),
        }
    }
}

impl fmt::Display for TransferCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Each value of a byte has a word of its own.
    #[test]
    fn there_are_256_distinct_words() {
        let words: Vec<&str> = WORDS.split(' ').collect();
        assert_eq!(words.len(), 256);
        assert!(words.is_sorted_by(|one, next| one < next));
    }

    /// A code survives dictation, and a misspelt word is named.
    #[test]
    fn codes_survive_dictation() {
        let code = TransferCode::random();
        assert_eq!(code.to_string().to_uppercase().replace('-', " ").parse(), Ok(code));
        assert!("fox-owl-frog-tigre-wolf-swan".parse::<TransferCode>().unwrap_err().ends_with("tigre"));
        assert!("fox-owl".parse::<TransferCode>().is_err());
    }

    proptest! {
        /// No text becomes a code that could name another folder.
        #[test]
        fn codes_are_plain(text in "((fox|OWL)[- ]){5}(fox|\\PC{0,3})[/. ]?") {
            if let Ok(code) = text.parse::<TransferCode>() {
                prop_assert!(code.0.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'-'));
            }
        }
    }
}
