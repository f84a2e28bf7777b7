//! Which node a person means: by its id or the beginning of it, by where it serves S3, or by where other nodes reach it.

use crate::admin::status::Node;

/// Why it is not clear which node is meant.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FindError {
    /// None is called so.
    #[error("there is no node {0}: `cairn node ls` lists them")]
    Unknown(String),
    /// Several are.
    #[error("{asked} may be any of {}: say more of it", nodes.join(", "))]
    Several {
        /// What was said.
        asked: String,
        /// Whom it may mean.
        nodes: Vec<String>,
    },
}

/// Finds it.
pub fn find<'n>(nodes: &'n [Node], asked: &str) -> Result<&'n Node, FindError> {
    let bare = |address: &str| address.split_once("://").map_or(address, |(_, bare)| bare) == asked;
    let at = |address: &Option<String>| address.as_deref().is_some_and(bare);
    let matches = |node: &&Node| {
        !asked.is_empty()
            && (node.id.starts_with(asked) || at(&node.s3) || at(&node.address) || node.s3.as_deref() == Some(asked))
    };
    let found: Vec<&Node> = nodes.iter().filter(matches).collect();
    match found[..] {
        [] => Err(FindError::Unknown(asked.to_owned())),
        [node] => Ok(node),
        _ => Err(FindError::Several {
            asked: asked.to_owned(),
            nodes: found.iter().map(|node| node.id.clone()).collect(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(id: &str, port: u16) -> Node {
        serde_json::from_value(serde_json::json!({
            "id": id, "standing": "alive", "address": format!("10.0.0.1:{port}"), "s3": format!("http://10.0.0.1:{}", port + 1),
            "zone": "", "member": 1, "votes": true, "leads": false, "matched_index": null, "drives": 1,
        }))
        .unwrap()
    }

    #[test]
    fn a_node_is_meant_by_whatever_tells_it_from_the_others() {
        let mut nodes = [node("ab12", 1), node("ab34", 3)];
        for asked in ["ab1", "ab12", "10.0.0.1:1", "10.0.0.1:2", "http://10.0.0.1:2"] {
            assert_eq!(find(&nodes, asked).unwrap().id, "ab12", "{asked}");
        }
        assert!(matches!(find(&nodes, "ab"), Err(FindError::Several { .. })));
        nodes[0].s3 = Some("https://10.0.0.1:2".to_owned());
        assert_eq!(find(&nodes, "10.0.0.1:2").unwrap().id, "ab12", "with a certificate, too");
        for nobody in ["", "b12", "10.0.0.1:5", "ab123"] {
            assert_eq!(find(&nodes, nobody).unwrap_err(), FindError::Unknown(nobody.to_owned()));
        }
    }
}
