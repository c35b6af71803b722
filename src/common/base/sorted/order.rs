//! One stable sort for all types: it sorts indexes, and calls the comparison through a pointer.

use std::cmp::Ordering;

/// Slices up to this length are sorted without an allocation.
const SHORT_MAX: usize = 32;

/// Sorts a slice as `sort`, `sort_by` and `sort_by_key` do. A long slice needs four more bytes for each item meanwhile.
pub trait Order<T> {
    fn order(&mut self)
    where
        T: Ord;

    fn order_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    fn order_by_key<K: Ord>(&mut self, key: impl FnMut(&T) -> K);
}

impl<T> Order<T> for [T] {
    fn order(&mut self)
    where
        T: Ord,
    {
        self.order_by(T::cmp);
    }

    fn order_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering) {
        if self.len() > 1 {
            sort(self.len(), &mut (self, compare));
        }
    }

    fn order_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        self.order_by(|one, other| key(one).cmp(&key(other)));
    }
}

trait Items {
    fn compare(&mut self, one: usize, other: usize) -> Ordering;
    fn swap(&mut self, one: usize, other: usize);
}

impl<T, F: FnMut(&T, &T) -> Ordering> Items for (&mut [T], F) {
    fn compare(&mut self, one: usize, other: usize) -> Ordering {
        self.1(&self.0[one], &self.0[other])
    }

    fn swap(&mut self, one: usize, other: usize) {
        self.0.swap(one, other);
    }
}

#[expect(clippy::disallowed_methods, reason = "this is the one copy")]
fn sort(len: usize, items: &mut dyn Items) {
    if (1..len).all(|next| items.compare(next - 1, next).is_le()) {
        return;
    }
    let (mut short, mut long) = ([0; SHORT_MAX], vec![0; if len > SHORT_MAX { len } else { 0 }]);
    let sources = short.get_mut(..len).unwrap_or(&mut long);
    let indexes = 0..u32::try_from(len).expect("no list has four billion items");
    sources.iter_mut().zip(indexes.clone()).for_each(|(source, index)| *source = index);
    sources.sort_unstable_by(|one, other| items.compare(*one as usize, *other as usize).then(one.cmp(other)));
    // Each cycle of the permutation is followed once. A place that is done becomes its own source.
    for first in indexes {
        let mut place = first;
        loop {
            let source = std::mem::replace(&mut sources[place as usize], place);
            if source == first {
                break;
            }
            items.swap(place as usize, source as usize);
            place = source;
        }
    }
}
