//! The iterators of `SortedMap`. They use no adapters of the standard library, which would be compiled for each map.

use std::vec;

macro_rules! copy {
    ($slice:expr) => {
        $slice
    };
}

macro_rules! take {
    ($slice:expr) => {
        std::mem::take(&mut $slice)
    };
}

/// Defines an iterator over borrowed chunks. `front` and `back` are the rests of the chunks at its ends.
macro_rules! borrowing {
    ($name:ident, $take:ident $(, $mut:tt)?) => {
        pub struct $name<'a, K, V> {
            front: &'a $($mut)? [(K, V)],
            middle: &'a $($mut)? [Vec<(K, V)>],
            back: &'a $($mut)? [(K, V)],
            /// The number of entries to come. A range has 0, because counting would visit all of its chunks.
            left: usize,
        }

        impl<'a, K, V> $name<'a, K, V> {
            pub(super) fn all(middle: &'a $($mut)? [Vec<(K, V)>], len: usize) -> Self {
                $name { front: &$($mut)? [], middle, back: &$($mut)? [], left: len }
            }

            /// From index `start` of the first chunk up to index `end` of the last.
            pub(super) fn between(chunks: &'a $($mut)? [Vec<(K, V)>], start: usize, end: usize) -> Self {
                let (front, middle, back): (&$($mut)? [_], &$($mut)? [_], &$($mut)? [_]) = match chunks {
                    [] => (&$($mut)? [], &$($mut)? [], &$($mut)? []),
                    [only] => (&$($mut)? only[start..end], &$($mut)? [], &$($mut)? []),
                    [first, middle @ .., last] => {
                        let len = first.len();
                        (&$($mut)? first[start..len], middle, &$($mut)? last[0..end])
                    }
                };
                $name { front, middle, back, left: 0 }
            }
        }

        impl<'a, K, V> Iterator for $name<'a, K, V> {
            type Item = (&'a K, &'a $($mut)? V);

            fn next(&mut self) -> Option<Self::Item> {
                loop {
                    if let [(key, value), rest @ ..] = $take!(self.front) {
                        (self.front, self.left) = (rest, self.left.saturating_sub(1));
                        return Some((key, value));
                    }
                    match $take!(self.middle) {
                        [chunk, rest @ ..] => (self.front, self.middle) = (chunk, rest),
                        [] if self.back.is_empty() => return None,
                        [] => (self.front, self.back) = ($take!(self.back), &$($mut)? []),
                    }
                }
            }

            fn size_hint(&self) -> (usize, Option<usize>) {
                (self.left, None)
            }

            fn last(mut self) -> Option<Self::Item> {
                self.next_back()
            }
        }

        impl<K, V> DoubleEndedIterator for $name<'_, K, V> {
            fn next_back(&mut self) -> Option<Self::Item> {
                loop {
                    if let [rest @ .., (key, value)] = $take!(self.back) {
                        (self.back, self.left) = (rest, self.left.saturating_sub(1));
                        return Some((key, value));
                    }
                    match $take!(self.middle) {
                        [rest @ .., chunk] => (self.back, self.middle) = (chunk, rest),
                        [] if self.front.is_empty() => return None,
                        [] => (self.back, self.front) = ($take!(self.front), &$($mut)? []),
                    }
                }
            }
        }
    };
}

borrowing!(Iter, copy);
borrowing!(IterMut, take, mut);

impl<K, V> Clone for Iter<'_, K, V> {
    fn clone(&self) -> Self {
        Iter { ..*self }
    }
}

/// Takes the entries from the front of a map, and frees each chunk when it is used up.
pub struct IntoIter<K, V> {
    front: vec::IntoIter<(K, V)>,
    chunks: Vec<Vec<(K, V)>>,
    next_chunk: usize,
    left: usize,
}

impl<K, V> IntoIter<K, V> {
    pub(super) fn new(chunks: Vec<Vec<(K, V)>>, len: usize) -> Self {
        IntoIter { front: Vec::new().into_iter(), chunks, next_chunk: 0, left: len }
    }
}

impl<K, V> Iterator for IntoIter<K, V> {
    type Item = (K, V);

    fn next(&mut self) -> Option<(K, V)> {
        if self.left == 0 {
            return None;
        }
        self.left -= 1;
        if self.front.size_hint().0 == 0 {
            self.front = take!(self.chunks[self.next_chunk]).into_iter();
            self.next_chunk += 1;
        }
        self.front.next()
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, None)
    }
}

impl<K, V> DoubleEndedIterator for IntoIter<K, V> {
    fn next_back(&mut self) -> Option<(K, V)> {
        self.left = self.left.checked_sub(1)?;
        while let [.., chunk] = &mut self.chunks[self.next_chunk..] {
            if let Some(entry) = chunk.pop() {
                return Some(entry);
            }
            self.chunks.pop();
        }
        self.front.next_back()
    }
}

/// Defines an iterator over one half of each entry.
macro_rules! half {
    ($name:ident, $entries:ident $(<$life:lifetime>)?, $field:tt, $item:ty) => {
        pub struct $name<$($life,)? K, V>(pub(super) $entries<$($life,)? K, V>);

        impl<$($life,)? K, V> Iterator for $name<$($life,)? K, V> {
            type Item = $item;

            fn next(&mut self) -> Option<$item> {
                if let Some(entry) = self.0.next() { Some(entry.$field) } else { None }
            }

            fn size_hint(&self) -> (usize, Option<usize>) {
                (self.0.left, None)
            }

            fn last(mut self) -> Option<$item> {
                self.next_back()
            }
        }

        impl<$($life,)? K, V> DoubleEndedIterator for $name<$($life,)? K, V> {
            fn next_back(&mut self) -> Option<$item> {
                Some(self.0.next_back()?.$field)
            }
        }
    };
}

half!(Keys, Iter<'a>, 0, &'a K);
half!(Values, Iter<'a>, 1, &'a V);
half!(ValuesMut, IterMut<'a>, 1, &'a mut V);
half!(IntoKeys, IntoIter, 0, K);
half!(IntoValues, IntoIter, 1, V);

impl<K, V> Clone for Keys<'_, K, V> {
    fn clone(&self) -> Self {
        Keys(self.0.clone())
    }
}

impl<K, V> Clone for Values<'_, K, V> {
    fn clone(&self) -> Self {
        Values(self.0.clone())
    }
}
