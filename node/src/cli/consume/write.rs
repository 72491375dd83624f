//! How a message is written: its payload, a template, or JSON.

use super::decode::Decoder;
use crate::cli::{
    args::{ConsumeArgs, Format},
    exit::CliError,
    json::Renderer,
    output::write_data,
    schema::Registry,
    template::Template,
};
use imprint_client::{Client, Record};
use imprint_node_state::schema_codecs::Parts;
use std::io::Write;
use tokio::sync::Mutex;

/// How a message is written.
pub(super) struct Style {
    form: Form,
    decoder: Option<Mutex<Decoder>>,
}

enum Form {
    /// Payload and delimiter.
    Plain(Vec<u8>),
    Template(Template),
    Json(parking_lot::Mutex<Renderer>),
}

impl Style {
    /// What the arguments ask for.
    pub fn of(client: &Client, format: Format, args: &ConsumeArgs) -> Result<Style, CliError> {
        let form = match (&args.format, format) {
            (Some(_), Format::Json) => Err(CliError::Usage(
                "-f and -o json cannot be used together".to_owned(),
            )),
            (Some(text), _) => Template::parse(text)
                .map(Form::Template)
                .map_err(CliError::Usage),
            (None, Format::Json) => Ok(Form::Json(parking_lot::Mutex::default())),
            (None, _) => Ok(Form::Plain(args.delimiter.0.clone())),
        };
        let decodes = args.decode || args.registry.registry_url.is_some();
        let registry = decodes
            .then(|| Registry::of(client, &args.registry))
            .transpose()?;
        Ok(Style {
            form: form?,
            decoder: registry
                .map(|registry| Mutex::new(Decoder::new(registry, args.message_indexes))),
        })
    }

    /// Writes a message, whole or not at all if it is cancelled. `more` are fields that only JSON shows.
    pub async fn write(
        &self,
        out: &mut impl Write,
        place: (&str, u32),
        record: &Record<'_>,
        more: &[(&str, u64)],
    ) -> Result<(), CliError> {
        let parts = match &self.decoder {
            Some(decoder) => {
                let wanted = [!matches!(self.form, Form::Plain(_)), true];
                Box::pin(async { decoder.lock().await.decode(place, record, wanted).await }).await?
            }
            None => Parts::default(),
        };
        let json = |at: usize| {
            parts[at]
                .iter()
                .flatten()
                .next()
                .map(|decoded| decoded.json.as_bytes())
        };
        let (key, payload) = (
            json(0).or(record.key()),
            json(1).unwrap_or(record.payload()),
        );
        match &self.form {
            Form::Plain(delimiter) => {
                write_data(out, payload).and_then(|()| out.write_all(delimiter))?
            }
            Form::Template(template) => template.write(out, place, record, (key, payload))?,
            Form::Json(renderer) => {
                write_data(out, renderer.lock().render(place, record, more, &parts)?)?;
                out.write_all(b"\n")?;
            }
        }
        Ok(())
    }
}
