//! How a list of items, such as CORS rules, is stored in a bucket's S3 configuration, and the AWS CLI command that writes it.

use serde_json::{Value, json};

use super::json::{from_xml, to_xml};
use crate::ui::Command;
use crate::xml::Element;

/// Converts between a bucket's XML configuration and a list of items. `stored` is the root element of the current configuration,
/// and is empty if the bucket has none.
pub trait Document: Sync {
    fn items(&self, stored: &Element) -> Vec<Value>;

    /// The configuration with these items, or `None` if it must be deleted.
    fn xml(&self, stored: &Element, items: &[Value]) -> Option<Element>;

    fn command(&self, bucket: &str, stored: &Element, items: &[Value]) -> Command;
}

/// A configuration that has nothing but items of one kind.
pub struct PlainDocument {
    /// The names of the XML elements from the root to an item.
    pub xml_path: &'static [&'static str],
    /// The name of the list in JSON.
    pub json_name: &'static str,
    pub put_command: (&'static str, &'static str),
    pub delete_command: &'static str,
}

impl Document for PlainDocument {
    fn items(&self, stored: &Element) -> Vec<Value> {
        let mut elements = vec![stored];
        for name in self.xml_path.iter().skip(1) {
            elements = elements.into_iter().flat_map(|parent| parent.all(name)).collect();
        }
        elements.into_iter().map(from_xml).collect()
    }

    fn xml(&self, _: &Element, items: &[Value]) -> Option<Element> {
        let (item_name, parents) = self.xml_path.split_last().filter(|_| !items.is_empty())?;
        let mut children: Vec<Element> = items.iter().map(|item| to_xml(item_name, item)).collect();
        for name in parents.iter().rev() {
            children = vec![Element { name: (*name).to_owned(), content: String::new(), children }];
        }
        children.pop()
    }

    fn command(&self, bucket: &str, _: &Element, items: &[Value]) -> Command {
        if items.is_empty() {
            return Command::new(self.delete_command).option("--bucket", bucket);
        }
        let (words, flag) = self.put_command;
        Command::new(words).option("--bucket", bucket).option(flag, json!({ self.json_name: items }))
    }
}
