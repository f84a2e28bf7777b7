//! Writes values as TOML. Exports and diffs use the same form.

use serde_json::Value;

/// An array that is longer than this has one element on each line.
const INLINE_BYTES_MAX: usize = 80;

/// A key, in quotes if it needs them.
pub fn key(name: &str) -> String {
    let is_bare = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte));
    if is_bare { name.to_owned() } else { quoted(name) }
}

/// A string on one line. TOML accepts the escapes of JSON, but also requires one for DEL.
fn quoted(text: &str) -> String {
    Value::from(text).to_string().replace('\x7f', "\\u007f")
}

fn inline(value: &Value) -> String {
    match value {
        Value::String(text) => quoted(text),
        Value::Array(items) => format!("[{}]", items.iter().map(inline).collect::<Vec<_>>().join(", ")),
        Value::Object(members) if !members.is_empty() => {
            let members = members.iter().map(|(name, value)| format!("{} = {}", key(name), inline(value)));
            format!("{{ {} }}", members.collect::<Vec<_>>().join(", "))
        }
        other => other.to_string(),
    }
}

/// `field = value`, without a final newline.
pub fn assignment(field: &str, value: &Value) -> String {
    let is_literal = |text: &str| !text.contains("'''") && !text.contains(|it: char| it.is_control() && it != '\n');
    match (value, inline(value)) {
        (Value::String(text), _) if text.ends_with('\n') && is_literal(text) => format!("{field} = '''\n{text}'''"),
        (Value::Array(items), line) if line.len() > INLINE_BYTES_MAX => {
            format!("{field} = [\n{}]", items.iter().map(|item| format!("  {},\n", inline(item))).collect::<String>())
        }
        (_, line) => format!("{field} = {line}"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn hostile_text_round_trips() {
        for text in ["", "a.b", "'''\n", "''\n", "\n[users.x]\n", "\"\\\u{7f}\u{1b}\r\n", "ä\u{85}\n"] {
            for value in [json!(text), json!({ text: [text, 1, true] }), json!(vec![json!({ "a": text }); 20])] {
                let parsed: Value = toml::from_str(&assignment(&key(text), &value)).unwrap();
                assert_eq!(parsed, json!({ text: value }));
            }
        }
    }
}
