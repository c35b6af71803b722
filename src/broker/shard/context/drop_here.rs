//! Keeps the destructors of large types in this package.

use std::mem::ManuallyDrop;
use std::ops::Deref;

/// A value that is dropped through a function pointer. Each package that may drop a value compiles its destructor, and
/// the context leads to nearly every type of the broker.
pub(crate) struct DropHere<T> {
    value: ManuallyDrop<Option<T>>,
    clear: fn(&mut Option<T>),
}

impl<T> DropHere<T> {
    pub(crate) fn new(value: T) -> Self {
        DropHere { value: ManuallyDrop::new(Some(value)), clear: |value| *value = None }
    }
}

impl<T> Deref for DropHere<T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        self.value.as_ref().expect("only the destructor takes the value")
    }
}

impl<T> Drop for DropHere<T> {
    fn drop(&mut self) {
        (self.clear)(&mut self.value);
    }
}
