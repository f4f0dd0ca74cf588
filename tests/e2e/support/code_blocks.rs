//! The fenced blocks of the manual's pages.

/// The code of the blocks of `page` that are in one of `languages`, in the page's order.
pub fn code_blocks(page: &str, languages: &[&str]) -> Vec<&'static str> {
    // The pieces alternate between prose and blocks.
    let blocks = unindent_blocks(test_support::read_page(page)).leak().split("```").skip(1).step_by(2);
    blocks
        .filter_map(|block| block.split_once('\n'))
        .filter(|(info, _)| info.split(',').next().is_some_and(|language| languages.contains(&language)))
        .map(|(_, code)| code)
        .collect()
}

/// Removes the indentation that fenced blocks and comments have in a list, as a Markdown renderer does.
pub fn unindent_blocks(page: &str) -> String {
    let mut fence_indent = None;
    let lines = page.split_inclusive('\n').map(|line| {
        let text = line.trim_start_matches(' ');
        let (indent, is_fence) = (line.len() - text.len(), text.starts_with("```"));
        let removed = fence_indent.unwrap_or(if is_fence || text.starts_with("<!--") { indent } else { 0 });
        if is_fence {
            fence_indent = fence_indent.xor(Some(indent));
        }
        &line[removed.min(indent)..]
    });
    lines.collect()
}

/// A block in a numbered step reads like any other, and keeps its own indentation.
#[test]
fn a_block_loses_only_the_lists_indentation() {
    let step = "1. Run\n   this:\n   <!-- why -->\n   ```sh\n   one\n\n     two\n   ```\n   Done.\n";
    assert_eq!(unindent_blocks(step), "1. Run\n   this:\n<!-- why -->\n```sh\none\n\n  two\n```\n   Done.\n");
}
