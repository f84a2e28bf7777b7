//! Expands ranges in lists of drives and peers: `disk-{1..4}`, and `node{01..12}` with leading zeros.

/// Bounds the expansion. It exceeds the limits on drives and peers, so no valid list reaches it.
const ITEMS_MAX: usize = 1024;

/// Expands every range in `text`. Three dots are accepted too, as in MinIO.
pub fn expand(text: &str) -> Result<Vec<String>, String> {
    let (mut items, mut rest) = (vec![String::new()], text);
    while let Some((before, after)) = rest.split_once('{') {
        let invalid = || format!("{text:?} has an invalid range: expected the form {{1..4}}");
        let (range, after) = after.split_once('}').ok_or_else(invalid)?;
        let (first, last) = range.split_once("...").or_else(|| range.split_once("..")).ok_or_else(invalid)?;
        let width = if first.starts_with('0') { first.len() } else { 0 };
        let numbers = first.parse::<u16>().map_err(|_| invalid())?..=last.parse().map_err(|_| invalid())?;
        if numbers.is_empty() || width > 5 {
            return Err(invalid());
        }
        if items.len() * numbers.len() > ITEMS_MAX {
            return Err(format!("{text:?} expands to more than {ITEMS_MAX} items"));
        }
        let extend = |item: String| numbers.clone().map(move |number| format!("{item}{before}{number:0width$}"));
        (items, rest) = (items.into_iter().flat_map(extend).collect(), after);
    }
    Ok(items.into_iter().map(|item| item + rest).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_expanded_and_bounded() {
        assert_eq!(expand("a").unwrap(), ["a"]);
        assert_eq!(expand("n{0..1}.c:7").unwrap(), ["n0.c:7", "n1.c:7"]);
        assert_eq!(expand("{09...10}/{1..2}").unwrap(), ["09/1", "09/2", "10/1", "10/2"]);
        for text in ["{", "{1}", "{2..1}", "{a..b}", "{1..99999}", "{1..40}{1..40}"] {
            assert!(expand(text).is_err(), "{text}");
        }
    }
}
