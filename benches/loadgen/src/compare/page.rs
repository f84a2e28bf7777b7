//! A comparison as one HTML page that loads nothing else.

use maud::{DOCTYPE, Markup, PreEscaped, html};

use super::{Comparison, Row};

const STYLE: &str = "body { font: 15px system-ui, sans-serif; max-width: 72rem; margin: 2rem auto; padding: 0 1rem } \
    svg { max-width: 100% } table { border-collapse: collapse } \
    th, td { padding: .3rem .7rem; text-align: right; border-bottom: 1px solid #ccc } tr > :first-child { text-align: left }";

/// The dimensions of a plot, in pixels.
const LABEL_WIDTH: f64 = 180.0;
const BARS_WIDTH: f64 = 560.0;
const VALUE_WIDTH: f64 = 70.0;
const ROW_HEIGHT: usize = 26;

pub fn page(comparison: &Comparison) -> String {
    let Comparison { endpoints: [first, second], rows, turns, interrupted } = comparison;
    let speeds = rows.iter().map(|row| Bar { row, value: row.ratio, range: Some([row.ratio_min, row.ratio_max]) });
    let latencies = rows.iter().map(|row| Bar { row, value: row.p99_ms[1] / row.p99_ms[0], range: None });
    html! {
        (DOCTYPE)
        html lang="en" {
            head { meta charset="utf-8"; title { "Two S3 servers compared" } style { (PreEscaped(STYLE)) } }
            body {
                h1 { "Two S3 servers compared" }
                p { "The first is " code { (first) } ", and the second " code { (second) } ". Figures are medians of alternating turns (" (turns) " for each server)." }
                @if *interrupted { p { "The comparison was interrupted, so some loads are missing." } }
                h2 { "Throughput" }
                p { "To the right of 1, the first server is faster by that factor. The thin lines span all turns." }
                (plot("Throughput of the first server divided by that of the second", &speeds.collect::<Vec<_>>()))
                h2 { "Latency at the 99th percentile" }
                p { "To the right of 1, the first server responds sooner by that factor." }
                (plot("Latency of the second server divided by that of the first", &latencies.collect::<Vec<_>>()))
                h2 { "Figures" }
                table {
                    tr { @for column in Row::HEADER { th { (column) } } }
                    @for row in rows { tr { @for cell in row.cells() { td { (cell) } } } }
                }
            }
        }
    }
    .into_string()
}

struct Bar<'a> {
    row: &'a Row,
    value: f64,
    range: Option<[f64; 2]>,
}

/// Draws ratios as bars that start at 1, on a logarithmic axis.
fn plot(title: &str, bars: &[Bar<'_>]) -> Markup {
    let exponents = || bars.iter().flat_map(|bar| bar.range.unwrap_or([bar.value; 2])).map(f64::log2);
    let low = exponents().fold(-1.0, f64::min).floor().max(-10.0);
    let high = exponents().fold(1.0, f64::max).ceil().min(10.0);
    let x = |ratio: f64| (LABEL_WIDTH + BARS_WIDTH * (ratio.log2().clamp(low, high) - low) / (high - low)).round();
    let (width, bottom) = (LABEL_WIDTH + BARS_WIDTH + VALUE_WIDTH, bars.len() * ROW_HEIGHT);
    html! {
        svg xmlns="http://www.w3.org/2000/svg" role="img" aria-label=(title) width=(width) font-family="sans-serif" font-size="13"
            viewBox={ "0 0 " (width) " " (bottom + ROW_HEIGHT) } {
            rect width="100%" height="100%" fill="white" {}
            @for exponent in low as i32..=high as i32 {
                @let (at, power) = (x(2_f64.powi(exponent)), 1 << exponent.abs());
                line x1=(at) x2=(at) y2=(bottom) stroke=(if exponent == 0 { "black" } else { "#ddd" }) {}
                text x=(at) y=(bottom + 18) text-anchor="middle" { @if exponent < 0 { "1/" } (power) }
            }
            @for (bar, top) in bars.iter().zip((0_usize..).step_by(ROW_HEIGHT)) {
                @let (start, end) = (x(bar.value.min(1.0)), x(bar.value.max(1.0)));
                text x="4" y=(top + 18) { (bar.row.cells()[0]) }
                rect x=(start) y=(top + 4) width=(end - start) height="18" fill=(if bar.value < 1.0 { "#e8a04c" } else { "#5b9bd5" }) {}
                @if let Some([min, max]) = bar.range { line x1=(x(min)) x2=(x(max)) y1=(top + 13) y2=(top + 13) stroke="black" {} }
                text x=(width - 4.0) y=(top + 18) text-anchor="end" { (format!("{:.2}", bar.value)) }
            }
        }
    }
}
