//! Tables of results. Columns have a fixed width, so that each row can be printed as soon as it is measured.

/// What stands in a cell of which nothing is known.
pub(crate) const UNKNOWN: &str = "-";

/// A column's name, its width in characters, and its cell in a row.
pub(crate) type Column<R> = (&'static str, usize, fn(&R) -> String);

/// Rows under a head. The first column is aligned left, the others right.
#[derive(Debug)]
pub(crate) struct Table<R> {
    columns: Vec<Column<R>>,
    rows: Vec<R>,
}

impl<R> Table<R> {
    pub(crate) fn new(columns: &[Column<R>]) -> Self {
        Self { columns: columns.to_vec(), rows: Vec::new() }
    }

    /// The head as a line of text.
    pub(crate) fn header(&self) -> String {
        self.format_line(self.column_names())
    }

    /// Adds a row, and returns it as a line of text.
    pub(crate) fn add(&mut self, row: R) -> String {
        let line = self.format_line(self.cells(&row));
        self.rows.push(row);
        line
    }

    pub(crate) fn column_names(&self) -> Vec<String> {
        self.columns.iter().map(|(name, ..)| (*name).to_owned()).collect()
    }

    pub(crate) fn rows(&self) -> &[R] {
        &self.rows
    }

    pub(crate) fn cells(&self, row: &R) -> Vec<String> {
        self.columns.iter().map(|(.., cell)| cell(row)).collect()
    }

    fn format_line(&self, cells: Vec<String>) -> String {
        let mut line = String::new();
        for (index, (cell, (_, width, _))) in cells.iter().zip(&self.columns).enumerate() {
            line += &match index {
                0 => format!("{cell:<width$}"),
                _ => format!("  {cell:>width$}"),
            };
        }
        line.trim_end().to_owned()
    }
}

/// A figure that may be unknown, with so many decimals.
pub(crate) fn format_number(figure: impl Into<Option<f64>>, decimals: usize) -> String {
    figure.into().map_or_else(|| UNKNOWN.to_owned(), |figure| format!("{figure:.decimals$}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Cells stand under their column's name, whatever their length.
    #[test]
    fn columns_are_aligned() {
        let mut table = Table::<Option<f64>>::new(&[
            ("WORKLOAD", 10, |_| "put".into()),
            ("OPS/S", 7, |ops_per_s| format_number(*ops_per_s, 1)),
        ]);
        assert_eq!(table.header(), "WORKLOAD      OPS/S");
        assert_eq!(table.add(Some(12.34)), "put            12.3");
        assert_eq!(table.add(None), "put               -");
        assert_eq!(table.rows().len(), 2);
    }
}
