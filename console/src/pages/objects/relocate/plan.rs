//! The dialog of a copy, a move or a rename, and the destination that its fields give to each key.

use cairn_core::BucketName;
use maud::{Markup, html};

use crate::context::Context;
use crate::error::{Error, Result};
use crate::pages::buckets::setting::edited;
use crate::pages::objects::copy::ObjectCopy;
use crate::pages::objects::selection::{Item, Selection};
use crate::pages::objects::target::Target;
use crate::reply::Reply;
use crate::ui::{Command, Field, Form, printable};
use crate::url::Url;

/// The most buckets that the dialog suggests.
const SUGGESTIONS_MAX: usize = 200;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Copy,
    Move,
    /// A move of one item within its folder.
    Rename,
}

impl Action {
    fn of(cx: &Context<'_>, selection: &Selection<'_>) -> Result<Self> {
        match cx.required("action")? {
            "copy" => Ok(Self::Copy),
            _ if selection.at.is_some() => Err(Error::invalid("the past is read-only")),
            "move" => Ok(Self::Move),
            "rename" if selection.single().is_some() => Ok(Self::Rename),
            _ => Err(Error::invalid("the action is invalid")),
        }
    }

    pub fn name(self) -> &'static str {
        ["copy", "move", "rename"][self as usize]
    }

    fn label(self) -> &'static str {
        ["Copy", "Move", "Rename"][self as usize]
    }

    fn present_tense(self) -> &'static str {
        ["copies", "moves", "renames"][self as usize]
    }

    pub fn past_tense(self) -> &'static str {
        ["Copied", "Moved", "Renamed"][self as usize]
    }

    pub fn url(self, selection: &Selection<'_>, total: Option<u64>) -> Url {
        let url = selection.url("relocate").with("action", self.name());
        total.into_iter().fold(url, |url, total| url.with("total", total))
    }
}

#[derive(Debug)]
pub struct Plan<'a> {
    pub action: Action,
    pub selection: Selection<'a>,
    bucket: &'a str,
    /// This many bytes at the start of each key are replaced with `new_prefix`.
    old_prefix_bytes: usize,
    new_prefix: String,
    replaces: bool,
}

/// The name of an item, without the slash of a folder.
fn name_of<'a>(selection: &Selection<'_>, item: &'a Item) -> &'a str {
    selection.relative(&item.key).trim_end_matches('/')
}

fn destination_folder(cx: &Context<'_>, current: &str) -> Result<String> {
    let folder = edited(cx, "to_folder", current);
    if folder.starts_with('/') && !current.starts_with('/') {
        return Err(Error::invalid("the folder must not begin with a slash; leave it empty for the top of the bucket"));
    }
    Ok(if folder.is_empty() || folder.ends_with('/') { folder.to_owned() } else { format!("{folder}/") })
}

impl<'a> Plan<'a> {
    pub fn of(cx: &'a Context<'_>) -> Result<Self> {
        let selection = Selection::of_current(cx)?;
        let action = Action::of(cx, &selection)?;
        let mut bucket = selection.bucket;
        let mut new_prefix = selection.prefix.to_owned();
        let mut old_prefix_bytes = selection.prefix.len();
        if action != Action::Rename {
            bucket = cx.required("to_bucket")?.trim();
            BucketName::new(bucket).map_err(Error::invalid)?;
            new_prefix = destination_folder(cx, selection.prefix)?;
        }
        if let Some(item) = selection.single() {
            let old_name = name_of(&selection, item);
            let name = edited(cx, "name", old_name);
            if name.is_empty() || name.contains('/') {
                return Err(Error::invalid("the name must not be empty or contain a slash"));
            }
            old_prefix_bytes += old_name.len();
            new_prefix += name;
        }
        let plan = Self { action, selection, bucket, old_prefix_bytes, new_prefix, replaces: cx.flag("replace") };
        plan.check_overlap()?;
        Ok(plan)
    }

    /// Refuses a destination inside the selection: a new key there could replace a source, or be visited again without end. All
    /// items are in one folder, so it is enough to compare each item with its own destination.
    fn check_overlap(&self) -> Result<()> {
        if self.bucket != self.selection.bucket || self.selection.at.is_some() {
            return Ok(());
        }
        for Item { key, is_folder, .. } in &self.selection.items {
            let destination = self.destination(key);
            if destination == *key {
                return Err(Error::invalid("the destination is the same as the source"));
            }
            if *is_folder && destination.starts_with(key) {
                return Err(Error::invalid(format!("cannot {} the folder {key} into itself", self.action.name())));
            }
            if *is_folder && key.starts_with(&destination) {
                let problem = format!("cannot merge the folder {key} into {destination}, which contains it");
                return Err(Error::invalid(format!("{problem}; choose another name")));
            }
        }
        Ok(())
    }

    pub fn destination(&self, key: &str) -> String {
        format!("{}{}", self.new_prefix, key.get(self.old_prefix_bytes..).unwrap_or_default())
    }

    pub fn copy(&self, key: &'a str, destination: &'a str) -> ObjectCopy<'a> {
        let destination = Target::new(self.bucket, destination);
        ObjectCopy { source: self.selection.target(key), destination, replaces: self.replaces }
    }
}

fn command(action: Action, selection: &Selection<'_>) -> Command {
    let mut command = Command::new("aws");
    for (index, item) in selection.items.iter().enumerate() {
        command = if index > 0 { command.words("&& aws") } else { command };
        command = command.words(if action == Action::Copy { "s3 cp" } else { "s3 mv" });
        command = if item.is_folder { command.words("--recursive") } else { command };
        command = command.arg(selection.s3_uri(&item.key));
        // End a folder's destination with a slash, so that the AWS CLI recognizes and refuses a move of the folder onto itself.
        let name = if item.is_folder { "{name}/" } else { "{name}" };
        command = match (action, selection.single()) {
            (Action::Rename, _) => command.prefixed_template("", &selection.s3_uri(selection.prefix), name),
            (_, Some(_)) => command.template("", &["s3://{to_bucket}/{to_folder/}", name].concat()),
            (_, None) => command.suffixed_template("s3://{to_bucket}/{to_folder/}", selection.relative(&item.key)),
        };
    }
    command
}

async fn destination_fields(cx: &Context<'_>, selection: &Selection<'_>) -> Result<Markup> {
    let listing = match cx.service().query("max-buckets", &SUGGESTIONS_MAX.to_string()).xml().await {
        Err(error) if error.is_denied() => Default::default(),
        listing => listing?,
    };
    let buckets = listing.all("Buckets").flat_map(|it| it.all("Bucket")).filter_map(|it| it.text("Name"));
    Ok(html! {
        div.fields {
            (Field::text("to_bucket", "To bucket").value(selection.bucket).required().suggestions("bucket-names"))
            (Field::text("to_folder", "To folder").value(printable(selection.prefix)).placeholder("The top of the bucket"))
        }
        datalist #bucket-names { @for name in buckets { option value=(name) {} } }
    })
}

/// The dialog for a copy, move or rename. The route is a POST, because a selection does not fit into a URL.
pub async fn dialog(cx: &Context<'_>) -> Result<Reply> {
    let selection = Selection::of_current(cx)?;
    let action = Action::of(cx, &selection)?;
    let (content, total) = selection.measure(cx).await?;
    let destination = if action == Action::Rename {
        html! {}
    } else {
        destination_fields(cx, &selection).await?
    };
    let has_folder = selection.items.iter().any(|item| item.is_folder);
    let help = html! {
        "Otherwise an object whose destination exists is skipped."
        @if has_folder { " Folders with the same name are merged." }
    };
    let fields = html! {
        (Selection::hidden_fields(cx))
        p { "This " (action.present_tense()) " " strong { (content) } ":" }
        (selection.names())
        (destination)
        @if let Some(item) = selection.single() {
            (Field::text("name", "Name").value(printable(name_of(&selection, item))).required())
        }
        (Field::checkbox("replace", "Replace existing objects", false).help(help))
        small {
            "Metadata, tags and encryption are kept. Older versions, ACLs and locks are not carried over. "
            "Unlike this form, the command always replaces existing objects."
        }
    };
    let form = Form::new(action.url(&selection, total), action.label(), command(action, &selection));
    Ok(Reply::dialog(action.label(), form.fields(fields)))
}
