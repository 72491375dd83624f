//! The SHA-256 that names a history file. `ring` has vector code for processors without SHA instructions.

use ring::digest::{Context, SHA256};

use super::FileHash;

#[derive(Clone)]
pub(crate) struct FileHasher(Context);

impl FileHasher {
    pub fn new() -> Self {
        Self(Context::new(&SHA256))
    }

    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    pub fn with(mut self, bytes: &[u8]) -> Self {
        self.update(bytes);
        self
    }

    pub fn finish(self) -> FileHash {
        FileHash(
            self.0
                .finish()
                .as_ref()
                .try_into()
                .expect("the length of a SHA-256"),
        )
    }
}

impl std::fmt::Debug for FileHasher {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("FileHasher")
    }
}
