//! The style sheets, scripts and icons. They are compiled into the program.

use std::sync::LazyLock;

macro_rules! asset {
    ($name:literal, $content_type:expr, $($file:literal),+) => {
        Asset { name: $name, content_type: $content_type, content: concat!($(include_str!(concat!("../assets/", $file)), "\n"),+) }
    };
}

const CSS: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";
const SVG: &str = "image/svg+xml";

#[derive(Debug)]
pub struct Asset {
    name: &'static str,
    pub content_type: &'static str,
    pub content: &'static str,
}

static ASSETS: &[Asset] = &[
    asset!(
        "console.css",
        CSS,
        "vendor/uPlot.min.css",
        "base.css",
        "components.css",
        "overview.css",
        "cluster.css",
        "buckets.css",
        "objects.css",
        "access.css",
        "activity.css"
    ),
    asset!("console.js", SCRIPT, "console.js"),
    asset!("charts.js", SCRIPT, "vendor/uPlot.iife.min.js", "charts.js"),
    asset!("upload.js", SCRIPT, "browse.js", "upload.js"),
    asset!("search.js", SCRIPT, "search.js"),
    asset!("trace.js", SCRIPT, "trace.js"),
    asset!("icons.svg", SVG, "vendor/icons.svg"),
    asset!("logo.svg", SVG, "logo.svg"),
];

/// Changes with any asset, so that browsers can cache them without a time limit.
pub static VERSION: LazyLock<String> = LazyLock::new(|| {
    let mut hasher = blake3::Hasher::new();
    ASSETS.iter().for_each(|asset| _ = hasher.update(asset.content.as_bytes()));
    hasher.finalize().to_hex()[..8].to_owned()
});

pub fn find(route: &str) -> Option<&'static Asset> {
    let name = route.strip_prefix("assets/")?;
    ASSETS.iter().find(|asset| asset.name == name)
}

pub fn url(name: &str) -> String {
    format!("assets/{name}?v={}", *VERSION)
}
