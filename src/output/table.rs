//! Borderless text tables.

use std::ops::RangeInclusive;

use comfy_table::{CellAlignment, presets};

#[derive(Debug)]
pub struct Table(comfy_table::Table);

impl Table {
    pub fn new(header: &[&str]) -> Self {
        let mut table = comfy_table::Table::new();
        table.load_style(presets::NOTHING).set_header(header);
        Self(table)
    }

    pub fn row(&mut self, cells: &[&str]) {
        self.0.add_row(cells);
    }

    pub fn align_right(mut self, columns: RangeInclusive<usize>) -> Self {
        for column in self.0.column_iter_mut().filter(|column| columns.contains(&column.index)) {
            column.set_cell_alignment(CellAlignment::Right);
        }
        self
    }

    /// The table as text, without trailing spaces.
    pub fn render(&self) -> String {
        self.0.lines().map(|line| format!("{}\n", line.trim_end())).collect()
    }

    /// The table as text or, if it has no rows, the line `empty`.
    pub fn render_or(&self, empty: &str) -> String {
        if self.0.is_empty() { format!("{empty}\n") } else { self.render() }
    }
}

pub fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}
