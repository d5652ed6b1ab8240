//! Draws costs over the number of tasks as an SVG image.

const PANEL: usize = 410;
const STEP: usize = 38;
/// Height of the largest bar, and the line on which the bars stand.
const TALLEST: f64 = 150.0;
const BASE: f64 = 200.0;

/// One value for each 100,000 tasks.
pub(super) struct Series {
    pub(super) title: &'static str,
    pub(super) values: Vec<f64>,
}

pub(super) fn draw(series: &[Series]) -> String {
    let panels: String = series.iter().enumerate().map(panel).collect();
    format!(
        r#"<svg xmlns="http://www.w3.org/2000/svg" width="{}" height="245" font-family="sans-serif" font-size="12" text-anchor="middle">
<rect width="100%" height="100%" fill="white"/>
{panels}</svg>
"#,
        PANEL * series.len()
    )
}

fn panel((position, series): (usize, &Series)) -> String {
    let largest = series.values.iter().copied().fold(0.0, f64::max);
    let values = series.values.iter().zip(1..);
    let bars: String = values
        .map(|(value, step)| bar(step, *value, largest))
        .collect();
    format!(
        r#"<g transform="translate({} 0)"><text x="{middle}" y="20" font-weight="bold">{}</text>
{bars}<text x="{middle}" y="235">thousands of tasks in the cluster</text></g>
"#,
        PANEL * position,
        series.title,
        middle = PANEL / 2,
    )
}

fn bar(step: usize, value: f64, largest: f64) -> String {
    let x = STEP * step;
    let top = BASE - TALLEST * value / largest;
    let digits = usize::from(largest < 100.0);
    format!(
        r##"<path d="M{x} {BASE}V{top:.0}" stroke="#0969da" stroke-width="26"/><text x="{x}" y="{top:.0}" dy="-4">{value:.digits$}</text><text x="{x}" y="{BASE}" dy="15">{step}00</text>
"##
    )
}
