//! The HTML report of a long run: one file with inline SVG, no script and no external resource.

use std::fmt::{self, Display, Formatter};
use std::path::{Path, PathBuf};

const WIDTH: f64 = 1200.0;

/// The space for labels to the left of every plot. All plots share one time axis.
const MARGIN: f64 = 130.0;

const CHART_HEIGHT: f64 = 150.0;
const LANE_HEIGHT: f64 = 18.0;

/// Distinguishable with the common kinds of color blindness.
const COLORS: [&str; 4] = ["#0072b2", "#d55e00", "#cc79a7", "#009e73"];

const STYLE: &str = "body{font:14px system-ui,sans-serif;color:#222;max-width:1220px;margin:2em auto}\
    h2{font-size:15px;margin:1.2em 0 .3em}h2 span{font-weight:400;margin-left:1em}svg{width:100%;font-size:11px}\
    td,th{text-align:left;padding:2px 2em 2px 0}th{border-bottom:1px solid #999}table{border-collapse:collapse}\
    pre{background:#fdecea;padding:1em;white-space:pre-wrap}.passed{color:#007a52}.failed{color:#c62828}";

/// A period of the run, such as a fault. Times are in seconds since its start.
#[derive(Debug, Clone)]
pub struct Span {
    pub lane: &'static str,
    pub from: f64,
    /// `None` if it lasted until the run ended.
    pub to: Option<f64>,
    pub text: String,
}

/// Pairs of a time and a value.
pub type Points = Vec<(f64, f64)>;

pub struct Chart {
    pub title: &'static str,
    pub logarithmic: bool,
    pub series: Vec<(&'static str, Points)>,
}

/// The first row is the header.
pub struct Table(pub &'static str, pub Vec<Vec<String>>);

pub struct Report {
    pub title: &'static str,
    pub summary: String,
    pub failure: Option<String>,
    pub seconds: f64,
    pub spans: Vec<Span>,
    pub charts: Vec<Chart>,
    pub tables: Vec<Table>,
}

/// An empty directory for a run's report and logs.
pub fn directory(name: &str, seed: u64) -> PathBuf {
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("reports/{name}-{seed}"));
    if directory.exists() {
        std::fs::remove_dir_all(&directory).unwrap();
    }
    std::fs::create_dir_all(&directory).unwrap();
    directory
}

/// The message of a caught panic.
pub fn message(panic: Box<dyn std::any::Any + Send>) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref::<&str>().copied());
    text.unwrap_or("a panic without a message").to_owned()
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;")
}

/// Formats seconds as `M:SS`.
pub fn clock(seconds: f64) -> String {
    format!("{}:{:02}", seconds as u64 / 60, seconds as u64 % 60)
}

/// The smallest of 1, 2, 5, 10, 20 and so on that is at least `value`.
fn round_up(value: f64) -> f64 {
    let power = 10f64.powf(value.max(1.0).log10().floor());
    [1.0, 2.0, 5.0].into_iter().find(|factor| factor * power >= value).unwrap_or(10.0) * power
}

impl Report {
    /// Writes the report, and then fails the test if the run has failed.
    pub fn finish(&self, directory: &Path) {
        let path = directory.join("report.html");
        std::fs::write(&path, self.to_string()).unwrap();
        eprintln!("{}\nreport: {}", self.summary, path.display());
        assert!(self.failure.is_none(), "{}", self.failure.as_deref().unwrap_or_default());
    }

    fn x(&self, seconds: f64) -> f64 {
        MARGIN + (WIDTH - MARGIN - 20.0) * seconds / self.seconds.max(1.0)
    }

    /// Opens an SVG element and draws the time axis.
    fn open_plot(&self, f: &mut Formatter<'_>, height: f64) -> fmt::Result {
        write!(f, r#"<svg viewBox="0 -8 {WIDTH} {}">"#, height + 26.0)?;
        let step = if self.seconds > 120.0 { 60.0 * round_up(self.seconds / 1200.0) } else { 10.0 };
        (0..=(self.seconds / step) as u64).map(|tick| tick as f64 * step).try_for_each(|seconds| {
            let (x, y, label) = (self.x(seconds), height + 14.0, clock(seconds));
            write!(f, r##"<path d="M{x:.1} 0V{height}" stroke="#e4e4e4"/>"##)?;
            write!(f, r#"<text x="{x:.1}" y="{y}" text-anchor="middle">{label}</text>"#)
        })
    }

    fn lanes(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let mut lanes: Vec<&str> = self.spans.iter().map(|span| span.lane).collect();
        lanes.sort_unstable();
        lanes.dedup();
        f.write_str("<h2>Faults<span>Point at a bar for its details.</span></h2>")?;
        self.open_plot(f, lanes.len() as f64 * LANE_HEIGHT)?;
        for (row, lane) in lanes.into_iter().enumerate() {
            let y = row as f64 * LANE_HEIGHT;
            write!(f, r#"<text x="{}" y="{}" text-anchor="end">{lane}</text>"#, MARGIN - 8.0, y + 11.0)?;
            for span in self.spans.iter().filter(|span| span.lane == lane) {
                let x = self.x(span.from);
                let width = (self.x(span.to.unwrap_or(self.seconds)) - x).max(1.0);
                write!(f, r##"<rect x="{x:.1}" y="{y}" width="{width:.1}" height="14" fill="#555">"##)?;
                write!(f, "<title>{} {}</title></rect>", clock(span.from), escape(&span.text))?;
            }
        }
        f.write_str("</svg>")
    }

    fn chart(&self, f: &mut Formatter<'_>, chart: &Chart) -> fmt::Result {
        write!(f, "<h2>{}", chart.title)?;
        for ((name, _), color) in chart.series.iter().zip(COLORS).filter(|_| chart.series.len() > 1) {
            write!(f, r#"<span style="color:{color}">&#9632; {name}</span>"#)?;
        }
        f.write_str("</h2>")?;
        self.open_plot(f, CHART_HEIGHT)?;
        let greatest = chart.series.iter().flat_map(|(_, points)| points).map(|point| point.1).fold(0.0, f64::max);
        let scale = |value: f64| if chart.logarithmic { value.max(1.0).log10() } else { value };
        let ticks: Vec<f64> = if chart.logarithmic {
            (0..=scale(greatest).ceil().max(1.0) as i32).map(|power| 10f64.powi(power)).collect()
        } else {
            let step = round_up(greatest / 5.0);
            (0..=(greatest / step) as u32 + 1).map(|tick| f64::from(tick) * step).collect()
        };
        let y = |value: f64| CHART_HEIGHT * (1.0 - scale(value) / scale(ticks[ticks.len() - 1]));
        for &tick in &ticks {
            write!(f, r##"<path d="M{MARGIN} {:.1}H{:.1}" stroke="#e4e4e4"/>"##, y(tick), self.x(self.seconds))?;
            write!(f, r#"<text x="{}" y="{:.1}" text-anchor="end">{tick}</text>"#, MARGIN - 8.0, y(tick) + 4.0)?;
        }
        for ((_, points), color) in chart.series.iter().zip(COLORS) {
            write!(f, r#"<path fill="none" stroke="{color}" stroke-width="1.2" stroke-linecap="round" d=""#)?;
            let gaps = || points.windows(2).map(|pair| pair[1].0 - pair[0].0);
            let step = gaps().fold(f64::INFINITY, f64::min);
            // The line is broken where samples are missing. `h0` draws a sample that has no neighbor as a dot.
            for (&(at, value), gap) in points.iter().zip(std::iter::once(f64::INFINITY).chain(gaps())) {
                write!(f, "{}{:.1} {:.1}h0", if gap < 1.9 * step { 'L' } else { 'M' }, self.x(at), y(value))?;
            }
            f.write_str(r#""/>"#)?;
        }
        f.write_str("</svg>")
    }
}

impl Display for Report {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let (title, verdict) = (self.title, if self.failure.is_some() { "failed" } else { "passed" });
        write!(f, r#"<!doctype html><html lang="en"><meta charset="utf-8"><title>{title}</title>"#)?;
        write!(f, r#"<style>{STYLE}</style><h1>{title}: <span class="{verdict}">{verdict}</span></h1>"#)?;
        write!(f, "<p>{}</p>", escape(&self.summary))?;
        self.failure.iter().try_for_each(|failure| write!(f, "<pre>{}</pre>", escape(failure)))?;
        if !self.spans.is_empty() {
            self.lanes(f)?;
        }
        self.charts.iter().try_for_each(|chart| self.chart(f, chart))?;
        for Table(title, rows) in &self.tables {
            write!(f, "<h2>{title}</h2><table>")?;
            for (number, row) in rows.iter().enumerate() {
                let tag = if number == 0 { "th" } else { "td" };
                f.write_str("<tr>")?;
                row.iter().try_for_each(|cell| write!(f, "<{tag}>{}</{tag}>", escape(cell)))?;
            }
            f.write_str("</table>")?;
        }
        Ok(())
    }
}
