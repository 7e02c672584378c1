//! Reads the test vectors in `spec/subjects`, which the Rust and Python tests share.

/// Splits a table into rows of cells, skipping comments. Panics unless every row has `cells` cells.
pub(crate) fn parse_rows(table: &str, cells: usize) -> Vec<Vec<&str>> {
    let lines = table.lines().filter(|line| !line.trim().is_empty() && !line.starts_with('#'));
    let rows: Vec<Vec<&str>> = lines.map(|line| line.split('|').map(str::trim).collect()).collect();
    for row in &rows {
        assert_eq!(row.len(), cells, "{row:?}");
    }
    assert!(!rows.is_empty());
    rows
}

/// Splits a comma-separated cell.
pub(crate) fn parse_list(cell: &str) -> Vec<Vec<u8>> {
    cell.split(',').map(|item| item.trim().as_bytes().to_vec()).filter(|item| !item.is_empty()).collect()
}

/// Parses `yes` or `no`.
pub(crate) fn parse_bool(cell: &str) -> bool {
    match cell {
        "yes" => true,
        "no" => false,
        other => panic!("expected yes or no, found {other:?}"),
    }
}
