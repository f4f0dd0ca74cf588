//! The fenced blocks of the manual's pages.

/// The code of the blocks of `page` that are in one of `languages`, in the page's order.
pub fn code_blocks(page: &str, languages: &[&str]) -> Vec<&'static str> {
    // The pieces alternate between prose and blocks.
    let blocks = test_support::read_page(page).split("```").skip(1).step_by(2);
    blocks
        .filter_map(|block| block.split_once('\n'))
        .filter(|(info, _)| info.split(',').next().is_some_and(|language| languages.contains(&language)))
        .map(|(_, code)| code)
        .collect()
}
