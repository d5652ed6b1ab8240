//! Draws comparisons with dockerd as an SVG image: a pair of bars for each.

use crate::figures::Comparison;

const WIDTH: usize = 820;
const TOP: usize = 44;
const ROW: usize = 42;
/// Left edge of the bars.
const LEFT: f64 = 330.0;
/// Length of the longer bar of each pair. Times differ too much for a common scale.
const LONGEST: f64 = 340.0;
const OURS: &str = "#0969da";
const PEER: &str = "#8c959f";

/// Returns the image. `peer` is the name and version of the other daemon.
pub(crate) fn draw(comparisons: &[Comparison], peer: &str) -> String {
    let height = TOP + ROW * comparisons.len();
    let rows = comparisons.iter().enumerate();
    let rows: String = rows
        .map(|(index, row)| pair(row, TOP + ROW * index))
        .collect();
    let peer = escaped(peer);
    format!(
        r#"<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" font-family="sans-serif" font-size="13">
<rect width="100%" height="100%" fill="white"/>
<text x="12" y="24">Shorter is better. Each pair has its own scale.</text>
<text x="{LEFT}" y="24" font-weight="bold" fill="{OURS}">■ Shoal <tspan dx="12" fill="{PEER}">■ {peer}</tspan></text>
{rows}</svg>
"#
    )
}

fn pair(row: &Comparison, top: usize) -> String {
    let scale = LONGEST / row.ours.max(row.peer);
    format!(
        r#"<g transform="translate(0 {top})"><text x="12" y="20">{}</text>
{}
{}
<text x="{}" y="20" text-anchor="end" font-weight="bold">{:.1}x</text></g>
"#,
        escaped(&row.what),
        bar(row.ours, scale, 0, OURS),
        bar(row.peer, scale, 16, PEER),
        WIDTH - 12,
        row.peer / row.ours,
    )
}

fn bar(seconds: f64, scale: f64, top: usize, colour: &str) -> String {
    let length = seconds * scale;
    let digits = if seconds < 1.0 { 3 } else { 1 };
    format!(
        r#"<rect x="{LEFT}" y="{top}" width="{length:.0}" height="14" fill="{colour}"/><text x="{:.0}" y="{}">{seconds:.digits$} s</text>"#,
        LEFT + length + 6.0,
        top + 12,
    )
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slower_side_has_the_full_bar_and_names_stay_text() {
        let lost = Comparison {
            what: "a < b".to_owned(),
            ours: 2.0,
            peer: 1.0,
        };
        let image = draw(&[lost], "x & y");
        assert!(image.contains(&format!(r#"width="340" height="14" fill="{OURS}""#)));
        assert!(image.contains(&format!(r#"width="170" height="14" fill="{PEER}""#)));
        assert!(image.contains("a &lt; b") && image.contains("x &amp; y"));
        assert!(image.contains(">0.5x<"));
    }
}
