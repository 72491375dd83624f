//! A link's source, as clients name it.

use super::SourceRecord;
use crate::{controller::settings, failure::Failure};
use imprint_proto::v1::{self, link_source::Kind};

impl SourceRecord {
    pub fn from_wire(source: Option<v1::LinkSource>) -> Result<Self, Failure> {
        let source = source.unwrap_or_default();
        let mut record = Self {
            allow_open: source.allow_open,
            ..Self::default()
        };
        match source.kind {
            Some(Kind::Kafka(servers)) if !servers.is_empty() => record.kafka = servers,
            Some(Kind::Imprint(servers)) if !servers.is_empty() => record.imprint = servers,
            Some(Kind::File(name)) if settings::check_name(&name).is_ok() => record.file = name,
            _ => {
                return Err(Failure::invalid(
                    "source",
                    "needs addresses, or the name of a file in mirror.sources_dir without its directory",
                ));
            }
        }
        Ok(record)
    }

    pub fn to_wire(&self) -> v1::LinkSource {
        let kind = match self.clone() {
            Self { kafka, .. } if !kafka.is_empty() => Kind::Kafka(kafka),
            Self { imprint, .. } if !imprint.is_empty() => Kind::Imprint(imprint),
            Self { file, .. } => Kind::File(file),
        };
        v1::LinkSource {
            kind: Some(kind),
            allow_open: self.allow_open,
        }
    }
}
