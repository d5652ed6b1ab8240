//! Aligns tables as docker does: columns are at least ten characters wide and three spaces apart,
//! and the last column is not padded.

use std::fmt::Write as _;

use crate::human::printable;

const MINIMUM_WIDTH: usize = 10;
const PADDING: usize = 3;

/// Returns a line for [`align`]. Tabs and line ends within a cell are escaped.
pub fn line(cells: &[impl AsRef<str>]) -> String {
    Vec::from_iter(cells.iter().map(|cell| printable(cell.as_ref()))).join("\t")
}

/// Aligns lines whose cells are separated by tabs. The last cell of a line does not affect the
/// alignment. A line without a cell in a column ends that column, so the lines below are aligned
/// separately. Go's `tabwriter`, which docker uses, does this with minimum width 10 and padding 3.
pub fn align(text: &str) -> String {
    align_with(text, MINIMUM_WIDTH)
}

/// Aligns lines as [`align`] does, but with the given minimum width of a column. Docker uses 20 for
/// `top`.
pub fn align_with(text: &str, minimum: usize) -> String {
    let lines: Vec<Vec<&str>> = text
        .lines()
        .map(|line| line.split('\t').collect())
        .collect();
    let widths = column_widths(&lines, minimum);
    let mut output = String::new();
    for (line, widths) in lines.iter().zip(&widths) {
        for (index, cell) in line.iter().enumerate() {
            match widths.get(index) {
                Some(width) => {
                    let fill = width.saturating_sub(cell.chars().count());
                    let _ = write!(output, "{cell}{:fill$}", "");
                }
                None => output.push_str(cell),
            }
        }
        output.push('\n');
    }

    output
}

/// Returns the widths of each line's cells, without the last cell.
fn column_widths(lines: &[Vec<&str>], minimum: usize) -> Vec<Vec<usize>> {
    let width = |cell: &&str| minimum.max(cell.chars().count() + PADDING);
    let own_widths = |line: &Vec<&str>| line[..line.len() - 1].iter().map(width).collect();
    let mut widths: Vec<Vec<usize>> = lines.iter().map(own_widths).collect();

    let columns = widths.iter().map(Vec::len).max().unwrap_or_default();
    for column in 0..columns {
        for block in widths.split_mut(|line| line.len() <= column) {
            let widest = block.iter().map(|line| line[column]).max();
            for line in block {
                line[column] = widest.unwrap_or_default();
            }
        }
    }
    widths
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn columns_are_three_spaces_apart_and_at_least_ten_wide() {
        let text = "ID\tNAME\tMODE\nabcdefghijkl\tweb\treplicated";
        assert_eq!(
            align(text),
            "ID             NAME      MODE\nabcdefghijkl   web       replicated\n"
        );
    }

    #[test]
    fn a_line_without_cells_ends_the_column() {
        assert_eq!(
            align("aaaaaaaaaaaaaaa\tb\nx\na\tb\n"),
            "aaaaaaaaaaaaaaa   b\nx\na         b\n"
        );
    }

    #[test]
    fn a_cell_adds_no_column_and_no_line() {
        assert_eq!(line(&["a\tb", "c\nd"]), "a\\tb\tc\\nd");
    }

    proptest! {
        #[test]
        fn cells_of_a_column_start_at_the_same_place(rows in proptest::collection::vec(("[a-z]{0,15}", "[a-z]{0,15}", "[a-z]{1,5}"), 1..8)) {
            let text: Vec<String> = rows.iter().map(|(a, b, c)| format!("{a}\t{b}\t|{c}")).collect();
            let aligned = align(&text.join("\n"));
            let starts: std::collections::BTreeSet<_> = aligned.lines().map(|line| line.find('|')).collect();
            prop_assert_eq!(starts.len(), 1);
        }
    }
}
