//! Protobuf, through `protox` and `prost-reflect`.

mod bounds;
mod clashes;
mod compatibility;
mod compile;
mod numbering;
mod options;
mod print;
mod records;
mod shadowed;
mod tree;
mod well_known;

pub(crate) use compatibility::reads;

use crate::{Dependency, Numbering};
use base64::{Engine, engine::general_purpose::STANDARD};
use print::{Layout, Maps};
use prost::Message;
use prost_reflect::{DescriptorPool, FileDescriptor, MessageDescriptor};
use std::{collections::BTreeSet, sync::OnceLock};

/// The name of a descriptor that Java's client made from a text.
const JAVA_FILE_NAME: &str = "default";

pub(crate) struct Protobuf {
    file: FileDescriptor,
    notes: compile::Notes,
    /// The full names of the messages that a `map<>` or a group declares in a text.
    implicit: BTreeSet<String>,
    /// See [`records`].
    decoding_pool: Option<DescriptorPool>,
    negative_zero_pool: OnceLock<Result<DescriptorPool, String>>,
}

impl Protobuf {
    /// Also returns the canonical text.
    pub fn parse(text: &str, dependencies: &[Dependency<'_>]) -> Result<(Self, String), String> {
        let schema = compile::compile(text, dependencies)?;
        let mut canonical = schema.unnumbered()?;
        // Otherwise the text implies the indexes, and hashes as it did in earlier releases.
        if schema.has_several_numberings() {
            canonical += &schema.index_list(Numbering::Text);
        }
        Ok((schema, canonical))
    }

    fn identity(&self, layout: Layout) -> Result<String, String> {
        Ok(print::file(self, layout, Maps::Folded)? + &self.notes.undefined_options.concat())
    }

    pub fn reprinted(&self) -> Result<String, String> {
        Ok(self.identity(Layout::Reprinted)? + &self.index_list(Numbering::Text))
    }

    pub fn normalized(&self) -> Result<String, String> {
        Ok(self.identity(Layout::Sorted)? + &self.index_list(Numbering::Text))
    }

    /// A descriptor as a text with the same indexes; `None` for a text, and if no text has them.
    pub fn as_text(&self) -> Result<Option<String>, String> {
        match self.notes.descriptor_name {
            Some(_) => self.text_with(Layout::Declared, Numbering::Text),
            None => Ok(None),
        }
    }

    /// A sorted text with the indexes that its sender writes when it normalizes; `None` if the given text must stay.
    ///
    /// Java then skips map entries. The clients that send their compiler's descriptor always count them.
    pub fn as_normalized_text(&self) -> Result<Option<String>, String> {
        let numbering = match self.notes.descriptor_name.as_deref() {
            None | Some(JAVA_FILE_NAME) => Numbering::WithoutMaps,
            Some(_) => Numbering::Text,
        };
        match self.notes.undefined_options.first() {
            None => self.text_with(Layout::Sorted, numbering),
            Some(_) if self.index_list(numbering) == self.index_list(Numbering::Text) => Ok(None),
            Some(option) => Err(format!(
                "normalizing it would drop the undefined option {option}"
            )),
        }
    }

    fn text_with(&self, layout: Layout, numbering: Numbering) -> Result<Option<String>, String> {
        match self.spelling_for(numbering) {
            Ok(maps) => print::file(self, layout, maps).map(Some),
            Err(_) if self.index_list(numbering) == self.index_list(Numbering::Text) => Ok(None),
            Err(problem) => Err(problem),
        }
    }

    pub fn unnumbered(&self) -> Result<String, String> {
        self.identity(Layout::Canonical)
    }

    /// In the descriptor, a message's position is its index.
    pub fn descriptor(&self) -> Result<String, String> {
        let mut file = tree::decode(&self.file.encode_to_vec())?;
        if self.notes.lacks_meta_import {
            tree::list(&mut file, "dependency").map(Vec::pop);
        }
        tree::edit_messages(&mut file, &mut |name, message| {
            clashes::restore(message);
            self.move_implicit_last(name, message, "nested_type");
        });
        self.move_implicit_last(self.file.package_name(), &mut file, "message_type");
        Ok(STANDARD.encode(file.encode_to_vec()))
    }
}

/// A file's messages, outer ones first and without the entries of maps.
fn messages_of(file: &FileDescriptor) -> Vec<MessageDescriptor> {
    let (mut all, mut at) = (Vec::from_iter(file.messages()), 0);
    while let Some(parent) = all.get(at).cloned() {
        all.extend(
            parent
                .child_messages()
                .filter(|child| !child.is_map_entry()),
        );
        at += 1;
    }
    all
}
