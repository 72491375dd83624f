//! The indexes by which a record names its message.
//!
//! A message's index is its position among the `message` declarations of its scope, in the text that the registry serves. So a
//! `map<>` does not count, and a spelled-out map entry does. That is how Java's clients read. Records, a schema's identity, the
//! text made for a descriptor and the descriptor made for a text all follow [`Protobuf::counts`].

use super::{Protobuf, messages_of, print::Maps, tree};
use crate::Numbering;
use prost_reflect::{DynamicMessage, FileDescriptor, MessageDescriptor};
use prost_types::{FieldDescriptorProto, FileDescriptorProto, field_descriptor_proto::Type};
use std::collections::BTreeSet;

/// The full names of a file's groups and map entries. In a text that is only parsed, a spelled-out entry is not yet one.
pub(super) fn maps_and_groups(file: &FileDescriptorProto) -> BTreeSet<String> {
    let group = |scope: &str, field: &FieldDescriptorProto| {
        let name = field.type_name().rsplit('.').next()?;
        (field.r#type() == Type::Group).then(|| tree::full_name(scope, name))
    };
    let mut names = BTreeSet::from_iter(
        file.extension
            .iter()
            .filter_map(|one| group(file.package(), one)),
    );
    for (name, message) in tree::messages(file) {
        let fields = message.field.iter().chain(&message.extension);
        names.extend(fields.filter_map(|one| group(&name, one)));
        if message
            .options
            .as_ref()
            .is_some_and(|options| options.map_entry())
        {
            names.insert(name);
        }
    }
    names
}

impl Protobuf {
    fn counts(&self, numbering: Numbering, message: &MessageDescriptor) -> bool {
        let is_declared = !self.implicit.contains(message.full_name());
        match numbering {
            Numbering::Text => is_declared,
            Numbering::WithMaps => true,
            Numbering::WithoutMaps => is_declared && !message.is_map_entry(),
        }
    }

    /// A file that has nothing but one public import stands for the imported file.
    pub(super) fn indexed_file(&self) -> FileDescriptor {
        let is_wrapper = self.file.messages().len() == 0 && self.file.dependencies().len() == 1;
        let imported = self
            .file
            .public_dependencies()
            .next()
            .filter(|_| is_wrapper);
        imported.unwrap_or_else(|| self.file.clone())
    }

    fn counted(
        &self,
        numbering: Numbering,
        parent: Option<&MessageDescriptor>,
    ) -> impl Iterator<Item = MessageDescriptor> + use<'_> {
        let all = match parent {
            Some(parent) => Vec::from_iter(parent.child_messages()),
            None => Vec::from_iter(self.indexed_file().messages()),
        };
        all.into_iter()
            .filter(move |one| self.counts(numbering, one))
    }

    pub(super) fn message_at(
        &self,
        numbering: Numbering,
        indexes: &[usize],
    ) -> Option<MessageDescriptor> {
        let mut found = None;
        for index in indexes {
            found = Some(self.counted(numbering, found.as_ref()).nth(*index)?);
        }
        found.filter(|message| !message.is_map_entry())
    }

    /// `None` for a group and the messages in it.
    pub(super) fn indexes_of(&self, message: &MessageDescriptor) -> Option<Vec<usize>> {
        let parent = message.parent_message();
        let mut indexes = parent
            .as_ref()
            .map_or(Some(Vec::new()), |parent| self.indexes_of(parent))?;
        indexes.push(
            self.counted(Numbering::Text, parent.as_ref())
                .position(|one| one == *message)?,
        );
        Some(indexes)
    }

    /// The last index of each message that is no map entry or group. `counts` is asked only about those two kinds.
    fn indexes_if(&self, counts: impl Fn(&MessageDescriptor) -> bool) -> Vec<usize> {
        let special = maps_and_groups(self.file.file_descriptor_proto());
        let is_plain = |one: &MessageDescriptor| !special.contains(one.full_name());
        let nested = messages_of(&self.file)
            .into_iter()
            .map(|one| Vec::from_iter(one.child_messages()));
        let mut indexes = Vec::new();
        for scope in nested.chain([Vec::from_iter(self.file.messages())]) {
            let counted = scope.iter().filter(|one| is_plain(one) || counts(one));
            indexes.extend(
                counted
                    .enumerate()
                    .filter(|(_, one)| is_plain(one))
                    .map(|(index, _)| index),
            );
        }
        indexes
    }

    /// The indexes as a part of the schema's identity. No valid text ends like this, so none has an identity's hash.
    pub(super) fn index_list(&self, numbering: Numbering) -> String {
        format!(
            "indexes {:?}",
            self.indexes_if(|one| self.counts(numbering, one))
        )
    }

    pub fn has_several_numberings(&self) -> bool {
        self.indexes_if(|_| true) != self.indexes_if(|_| false)
    }

    /// How a printed text must spell maps to have this numbering.
    pub(super) fn spelling_for(&self, numbering: Numbering) -> Result<Maps, String> {
        let wanted = self.indexes_if(|one| self.counts(numbering, one));
        if wanted == self.indexes_if(|_| false) {
            Ok(Maps::Folded)
        } else if wanted == self.indexes_if(MessageDescriptor::is_map_entry) {
            Ok(Maps::SpelledOut)
        } else {
            Err("clients disagree on the index of a message that follows a group; declare the message first".to_owned())
        }
    }

    /// Reorders the messages in `field` of a descriptor, so that the position of each is its index.
    pub(super) fn move_implicit_last(&self, scope: &str, parent: &mut DynamicMessage, field: &str) {
        let Some(messages) = tree::list(parent, field) else {
            return;
        };
        messages.sort_by_cached_key(|one| {
            let name = tree::full_name(scope, &tree::text(one.as_message()?, "name"));
            let message = self.file.parent_pool().get_message_by_name(&name)?;
            Some(!self.counts(Numbering::Text, &message))
        });
    }
}
