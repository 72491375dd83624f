//! Keys as constants that know the type of their value, so that a misspelt key or a wrong type does not compile.

use super::Kind;
use crate::config::{HostPort, Settings};
use std::{fmt, time::Duration};

type Read<T> = fn(&Settings, &str) -> T;

/// A key whose value [`Settings::get`] returns as a `T`. It displays as its name.
pub struct Typed<T> {
    pub path: &'static str,
    pub read: Read<T>,
}

impl<T> Copy for Typed<T> {}

impl<T> Clone for Typed<T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> fmt::Display for Typed<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.path)
    }
}

/// A kind, and how a valid value of it is read.
pub(super) struct Shape<T>(pub Kind, pub Read<T>);

pub(super) const TEXT: Shape<Option<String>> = Shape(Kind::Text, text);
pub(super) const BOOLEAN: Shape<bool> = Shape(Kind::Choice(&["true", "false"]), Settings::flag);
pub(super) const ADDRESS: Shape<Option<HostPort>> = Shape(Kind::Address, Settings::address);
pub(super) const ADDRESSES: Shape<Vec<String>> = Shape(Kind::AddressList, Settings::list);

pub(super) const fn integer(min: u64, max: u64) -> Shape<u64> {
    Shape(Kind::Integer { min, max }, Settings::integer)
}

pub(super) const fn size(min: u64, max: u64) -> Shape<u64> {
    Shape(Kind::Size { min, max }, Settings::size)
}

/// A size for which 0 and no value differ.
pub(super) const fn optional_size(min: u64, max: u64) -> Shape<Option<u64>> {
    Shape(Kind::Size { min, max }, |settings, path| {
        settings.text(path).map(|_| settings.size(path))
    })
}

pub(super) const fn duration(min: u64, max: u64) -> Shape<Duration> {
    Shape(Kind::Duration { min, max }, Settings::duration)
}

pub(super) const fn optional_duration(min: u64, max: u64) -> Shape<Option<Duration>> {
    Shape(Kind::Duration { min, max }, |settings, path| {
        settings.text(path).map(|_| settings.duration(path))
    })
}

/// Read in lower case.
pub(super) const fn choice(of: &'static [&'static str]) -> Shape<Option<String>> {
    Shape(Kind::Choice(of), |settings, path| {
        settings.text(path).map(str::to_ascii_lowercase)
    })
}

fn text(settings: &Settings, path: &str) -> Option<String> {
    settings.text(path).map(str::to_owned)
}

/// Declares a constant for each row, and `KEYS`.
macro_rules! keys {
    (@scope) => { super::Scope::Node };
    (@scope $scope:expr) => { $scope };
    ($($name:ident: $value:ty = $path:literal, $shape:expr, $default:literal, $doc:literal $(, $scope:expr)?;)*) => {
        $(pub const $name: super::Typed<$value> = super::Typed { path: $path, read: $shape.1 };)*

        /// All keys but the `[[listener]]` tables, which `written` reads.
        pub const KEYS: &[super::Key] =
            &[$(super::Key { path: $name.path, kind: $shape.0, default: $default, doc: $doc, scope: keys!(@scope $($scope)?) }),*];
    };
}
pub(super) use keys;
