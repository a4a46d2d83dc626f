//! Tables that are printed as their rows arrive, so that a listing needs no more memory than a few
//! thousand rows.

use std::fmt::{Display, Write};

use serde::Serialize;
use unicode_width::UnicodeWidthStr;

use crate::error::Result;
use crate::output::{Output, cell};

/// Number of rows that are aligned and written together.
const BATCH_ROWS: usize = 4_096;

/// Pads cells so that they form columns. A column never becomes narrower.
pub(crate) struct Aligner {
    widths: Vec<usize>,
    /// The cells that have not been taken, without separators.
    text: String,
    /// The end of each cell in `text`, and its width on a terminal.
    cells: Vec<(usize, usize)>,
}

impl Aligner {
    pub(crate) fn new(columns: usize) -> Aligner {
        Aligner { widths: vec![0; columns], text: String::new(), cells: Vec::new() }
    }

    /// Adds a row. Missing cells are empty, and surplus cells are ignored.
    pub(crate) fn push(&mut self, row: impl IntoIterator<Item = impl Display>) {
        let mut row = row.into_iter();
        for widest in &mut self.widths {
            let start = self.text.len();
            if let Some(cell) = row.next() {
                // Writing to a String cannot fail.
                let _ = write!(self.text, "{cell}");
            }
            let cell = &self.text[start..];
            let width = if cell.is_ascii() { cell.len() } else { cell.width() };
            *widest = width.max(*widest);
            self.cells.push((self.text.len(), width));
        }
    }

    /// Removes the rows, and appends each to `lines` with a newline.
    pub(crate) fn take(&mut self, lines: &mut Vec<u8>) {
        let mut start = 0;
        for row in self.cells.chunks(self.widths.len().max(1)) {
            let mut length = lines.len();
            for (&(end, width), widest) in row.iter().zip(&self.widths) {
                lines.extend_from_slice(&self.text.as_bytes()[start..end]);
                if end > start {
                    length = lines.len();
                }
                lines.resize(lines.len() + widest - width + 2, b' ');
                start = end;
            }
            lines.truncate(length);
            lines.push(b'\n');
        }
        self.text.clear();
        self.cells.clear();
    }
}

/// A table on standard output, or one line of JSON for each of its rows.
pub struct Table<'a> {
    out: &'a Output,
    columns: &'a [&'a str],
    aligner: Aligner,
    lines: Vec<u8>,
    rows: usize,
}

impl<'a> Table<'a> {
    /// Starts a table. Its headings are the `columns` in upper case.
    pub fn new(out: &'a Output, columns: &'a [&'a str]) -> Table<'a> {
        let mut aligner = Aligner::new(columns.len());
        if !out.is_json() {
            aligner.push(columns.iter().map(|column| column.to_uppercase()));
        }
        Table { out, columns, aligner, lines: Vec::new(), rows: 0 }
    }

    /// Adds a row, whose cells are the fields that the columns name.
    pub fn push(&mut self, row: &impl Serialize) -> Result<()> {
        if self.out.is_json() {
            return self.push_cells(row, &[]);
        }
        let row = serde_json::to_value(row)?;
        self.aligner.push(self.columns.iter().map(|column| cell(&row[*column])));
        self.end_row()
    }

    /// Like [`Table::push`], but several times faster. The `cells` must be printable.
    pub fn push_cells(&mut self, row: &impl Serialize, cells: &[&dyn Display]) -> Result<()> {
        if self.out.is_json() {
            serde_json::to_writer(&mut self.lines, row)?;
            self.lines.push(b'\n');
        } else {
            self.aligner.push(cells);
        }
        self.end_row()
    }

    fn end_row(&mut self) -> Result<()> {
        self.rows += 1;
        if self.rows.is_multiple_of(BATCH_ROWS) { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<()> {
        self.aligner.take(&mut self.lines);
        self.out.raw(&self.lines)?;
        self.lines.clear();
        Ok(())
    }

    /// Prints the remaining rows. A table without rows is replaced by the line `empty`.
    pub fn finish(mut self, empty: &str) -> Result<()> {
        if self.rows == 0 { self.out.text(empty) } else { self.flush() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_keep_their_width_in_later_batches() {
        let (mut aligner, mut lines) = (Aligner::new(3), Vec::new());
        aligner.push(["日本語", "b", ""]);
        aligner.push(["a", "", "c"]);
        aligner.take(&mut lines);
        aligner.push(["d", "long", "e"]);
        aligner.take(&mut lines);
        assert_eq!(String::from_utf8_lossy(&lines), "日本語  b\na          c\nd       long  e\n");
    }
}
