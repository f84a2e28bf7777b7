//! Downloads a selection or a folder as a ZIP archive.
//!
//! Each object is read with its own GetObject request. A failure aborts the response before the archive's end record, so that a
//! partial archive cannot pass for a complete one.

use cairn_gateway::frontend::{Body, BodySender, Reservation};
use futures::TryStreamExt as _;
use http::{Method, Response, StatusCode, header};
use maud::html;

use super::download::{SANDBOX, attachment};
use super::listing::milliseconds;
use super::selection::Selection;
use super::target::{Head, split_folder};
use crate::context::{Context, with_retries};
use crate::error::{Error, Result};
use crate::reply::Reply;
use crate::ui::{self, Command, Form, Tone};
use crate::zip::{Directory, KeyLog, REPORT_NAME, Writer, ZipError};

const FRAME_BYTES: usize = 64 * 1024;

/// The memory for the output frame, for the report of omitted objects, and for one page of a listing while it is parsed.
const BUFFER_BYTES: usize = 1024 * 1024;

/// Memory is reserved in units of this size.
const UNIT_BYTES: usize = 128 * 1024;

/// The memory that is always reserved for the archive's list of keys, which its central directory needs at the end. A longer list
/// is kept only while there is spare memory.
const KEY_BYTES_MIN: usize = UNIT_BYTES;

fn selection<'a>(cx: &'a Context<'_>) -> Result<Selection<'a>> {
    if cx.flag("all") { Selection::of_folder(cx) } else { Selection::of_current(cx) }
}

fn file_name(selection: &Selection<'_>) -> String {
    let path = selection.single().map_or(selection.prefix, |item| item.key.as_str());
    let name = Some(split_folder(path.trim_end_matches('/')).1).filter(|name| !name.is_empty());
    let moment = selection.at.map(|at| format!("-{at}")).unwrap_or_default();
    format!("{}{moment}.zip", name.unwrap_or(selection.bucket))
}

pub async fn dialog(cx: &Context<'_>) -> Result<Reply> {
    let selection = selection(cx)?;
    let content = match selection.measure(cx).await {
        Err(error) if error.is_denied() && selection.single().is_none() => None,
        measured => Some(measured?.0),
    };
    let mut command = Command::new("aws");
    for (index, item) in selection.items.iter().enumerate() {
        command = if index > 0 { command.words("&& aws") } else { command };
        command = command.words(if item.is_folder { "s3 cp --recursive" } else { "s3 cp" });
        let name = Some(selection.relative(&item.key)).filter(|name| *name != "../").unwrap_or(".._/");
        command = command.arg(selection.s3_uri(&item.key)).arg(format!("./{name}"));
    }
    let plan = html! {
        (Selection::hidden_fields(cx))
        p {
            "This downloads " strong { (content.as_deref().unwrap_or("the selection")) }
            " as " strong { (ui::text(&file_name(&selection))) } ":"
        }
        (selection.names())
        @if content.is_none() { (ui::notice(Tone::Warning, "You may not list some of these folders. They are left out.")) }
        p.muted {
            "If you may not read an object, or its name is not valid on every operating system, the archive says so in "
            code { (REPORT_NAME) } "."
        }
    };
    let form = Form::new(selection.url("archive").with("all", cx.flag("all")), "Download", command);
    Ok(Reply::dialog("Download as ZIP", form.download().fields(plan)))
}

/// Streams the archive. The route is a POST, because a selection does not fit into a URL.
pub async fn download(cx: &Context<'_>) -> Result<Reply> {
    let selection = selection(cx)?;
    let memory = Memory::new(cx, &selection).inspect_err(|_| count(cx, "refused"))?;
    let detached = cx.detach();
    let body = cx.client.stream(|sender| async move {
        let cx = detached.context();
        let result = Box::pin(write(&cx, memory, sender)).await;
        count(&cx, if result.is_ok() { "complete" } else { "failed" });
        result.inspect_err(|error| tracing::warn!(bucket = cx.optional("bucket"), %error, "a ZIP download failed"))
    });
    let response = Response::builder()
        .header(header::CONTENT_TYPE, "application/zip")
        .header(header::CONTENT_DISPOSITION, attachment(&file_name(&selection)))
        .header(header::CONTENT_SECURITY_POLICY, SANDBOX);
    Ok(Reply::Raw(Box::new(response.body(body).map_err(Error::internal)?)))
}

fn count(cx: &Context<'_>, result: &'static str) {
    cx.site.archive_counts.get_or_create(&[("result", result)]).inc();
}

/// The memory reservations of one archive, and the keys that it has written. If memory runs short, the keys are dropped, and the
/// objects are listed again to write the central directory.
struct Memory {
    fixed_bytes: usize,
    required: Vec<Reservation>,
    optional: Vec<Reservation>,
    keys: Option<KeyLog>,
}

impl Memory {
    fn new(cx: &Context<'_>, selection: &Selection<'_>) -> Result<Self> {
        let selection_bytes: usize = selection.items.iter().map(|item| size_of_val(item) + item.key.capacity()).sum();
        let fixed_bytes = BUFFER_BYTES + KEY_BYTES_MIN + selection_bytes;
        let mut memory =
            Self { fixed_bytes, required: Vec::new(), optional: Vec::new(), keys: Some(KeyLog::default()) };
        // Reserve one unit now, so that a small archive needs no later reservation, which could fail mid-response.
        memory.cover(cx, UNIT_BYTES)?;
        Ok(memory)
    }

    /// Grows the memory reservations to cover the current size of the ZIP writer and of the key log.
    fn cover(&mut self, cx: &Context<'_>, writer_bytes: usize) -> Result<()> {
        let key_bytes = self.keys.as_ref().map_or(0, KeyLog::memory_bytes);
        if key_bytes > KEY_BYTES_MIN + self.optional.len() * UNIT_BYTES {
            match cx.client.try_reserve_optional(UNIT_BYTES as u64) {
                Some(unit) => self.optional.push(unit),
                None => self.release_keys(),
            }
        }
        while self.fixed_bytes + writer_bytes > self.required.len() * UNIT_BYTES {
            match cx.client.try_reserve(UNIT_BYTES as u64) {
                Some(unit) => self.required.push(unit),
                None if !self.optional.is_empty() => self.release_keys(),
                None => {
                    let message = "there is not enough memory for this archive; wait for other downloads to finish, or \
                                   select fewer objects";
                    return Err(Error::new(StatusCode::TOO_MANY_REQUESTS, message));
                }
            }
        }
        Ok(())
    }

    fn release_keys(&mut self) {
        self.keys = None;
        self.optional.clear();
    }
}

/// The response body. Object data is copied into its frames, so that no unsent frame keeps one object's memory reserved while the
/// next object waits for memory (invariant 14).
struct Output {
    frame: Vec<u8>,
    sender: BodySender,
}

impl Output {
    async fn send_if_full(&mut self) {
        if self.frame.len() >= FRAME_BYTES {
            self.send().await;
        }
    }

    async fn send(&mut self) {
        self.frame.shrink_to_fit();
        self.sender.send(std::mem::take(&mut self.frame).into()).await;
    }
}

impl From<ZipError> for Error {
    fn from(error: ZipError) -> Self {
        Self::new(StatusCode::CONFLICT, error)
    }
}

/// If this error affects only one object or folder, returns the reason with which the archive reports it as omitted. `None` for
/// an error that would affect all remaining objects, such as an expired access key.
fn omission(error: &Error) -> Option<&'static str> {
    match error.code.as_str() {
        "AccessDenied" => Some("access is denied"),
        "NoSuchKey" => Some("it no longer exists"),
        "InvalidRequest" => Some("it needs a customer-provided key (SSE-C)"),
        _ => None,
    }
}

async fn write(cx: &Context<'_>, mut memory: Memory, sender: BodySender) -> Result<()> {
    let selection = selection(cx)?;
    let mut output = Output { frame: Vec::new(), sender };
    let mut writer = Writer::new();
    let mut walk = selection.walk(None);
    loop {
        let entries = match walk.next_page(cx).await {
            Ok(Some(entries)) => entries,
            Ok(None) => break,
            Err(error) if error.code == "AccessDenied" && selection.single().is_none() => {
                writer.leave_out(selection.relative(walk.skip_item().ok_or(error)?), "listing this folder is denied");
                continue;
            }
            Err(error) => return Err(error),
        };
        for entry in entries {
            let key = selection.relative(&entry.key);
            // Skip the empty object that "New folder" created for this folder. It corresponds to the root of the archive.
            if key.is_empty() && entry.size == 0 && cx.flag("all") {
                continue;
            }
            match with_retries(|| selection.target(&entry.key).request(cx, Method::GET).open()).await {
                Ok(object) => {
                    write_object(&mut writer, key, object, &mut output).await?;
                    if let Some(keys) = &mut memory.keys {
                        keys.push(key);
                    }
                    memory.cover(cx, writer.memory_bytes())?;
                }
                Err(error) => writer.leave_out(key, omission(&error).ok_or(error)?),
            }
        }
    }
    let mut directory = writer.finish(cx.now_ms(), &mut output.frame);
    if let Some(keys) = &mut memory.keys {
        while let Some(key) = keys.pop() {
            directory.add(key, &mut output.frame);
            output.send_if_full().await;
        }
    } else {
        list_again(cx, &selection, &mut directory, &mut output).await?;
    }
    directory.finish(&mut output.frame)?;
    output.send().await;
    Ok(())
}

async fn write_object(writer: &mut Writer, key: &str, object: Response<Body>, output: &mut Output) -> Result<()> {
    let (head, mut body) = object.into_parts();
    let head = Head(head.headers);
    let modified_ms = head.get("last-modified").and_then(milliseconds).unwrap_or_default();
    let mut entry = writer.begin(key, head.size(), modified_ms, &mut output.frame);
    while let Some(data) = body.try_next().await.map_err(|error| Error::new(StatusCode::BAD_GATEWAY, error))? {
        for piece in data.chunks(FRAME_BYTES) {
            entry.write(piece, &mut output.frame);
            output.send_if_full().await;
        }
    }
    writer.end(entry, &mut output.frame)?;
    output.send_if_full().await;
    Ok(())
}

async fn list_again(
    cx: &Context<'_>,
    selection: &Selection<'_>,
    directory: &mut Directory,
    output: &mut Output,
) -> Result<()> {
    let mut walk = selection.walk(None);
    loop {
        let entries = match walk.next_page(cx).await {
            Ok(Some(entries)) => entries,
            Ok(None) => return Ok(()),
            // Skip a folder that may not be listed, as the first pass did. If the first pass could still list it, its keys are
            // now missing, and `Directory::finish` fails.
            Err(error) if error.is_denied() && walk.skip_item().is_some() => continue,
            Err(error) => return Err(error),
        };
        for entry in entries {
            directory.add(selection.relative(&entry.key), &mut output.frame);
            output.send_if_full().await;
        }
    }
}
