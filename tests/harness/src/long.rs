//! Selects the long suite.

/// Whether `CAIRN_LONG=1` is set.
pub fn long() -> bool {
    std::env::var_os("CAIRN_LONG").is_some_and(|value| value == "1")
}

/// Whether a slow test should run: in the long suite, or because a filter on the command line has selected it.
pub fn long_or_selected() -> bool {
    const OPTIONS_WITH_VALUE: [&str; 4] = ["--color", "--format", "--skip", "--test-threads"];
    let arguments: Vec<_> = std::env::args().collect();
    let is_filter = |pair: &[String]| !pair[1].starts_with('-') && !OPTIONS_WITH_VALUE.contains(&pair[0].as_str());
    long() || arguments.windows(2).any(is_filter)
}
