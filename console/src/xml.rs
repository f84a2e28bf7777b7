//! The XML of S3. Requests are written with `maud::html!`.

pub use cairn_s3_client::xml::Element;
use cairn_s3_client::xml::escape;
use maud::Render;

/// Text that is escaped for XML when it is rendered into an S3 request.
#[derive(Debug, Clone, Copy)]
pub struct XmlText<'a>(pub &'a str);

impl Render for XmlText<'_> {
    fn render_to(&self, buffer: &mut String) {
        buffer.push_str(&escape(self.0));
    }
}
