//! The rules for the items of arrays.

use super::advice::{ITEM_ADDED, ITEM_REMOVED, KEYWORD, KEYWORD_CHANGED};
use super::comparison::{Comparison, Step};
use super::rules::Sides;

impl<'a> Comparison<'a> {
    pub(super) fn arrays(&mut self, Sides { reader, ours, writer, theirs }: Sides<'a>) {
        let our_rest = reader.at(ours.rest);
        let their_rest = writer.at(theirs.rest);
        for index in 0..ours.prefix.len().max(theirs.prefix.len()) {
            let step = Step::Item(index);
            let read = ours.prefix.get(index).map(|id| reader.at(*id));
            let written = theirs.prefix.get(index).map(|id| writer.at(*id));
            match (read, written) {
                (Some(item), None) if their_rest.is_anything() && !item.is_anything() => {
                    self.refuse("ITEM_ADDED_TO_OPEN_CONTENT_MODEL", &ITEM_ADDED).at(step, read, None);
                }
                (None, Some(item)) if our_rest.is_nothing() && !item.is_nothing() => {
                    self.refuse("ITEM_REMOVED_FROM_CLOSED_CONTENT_MODEL", &ITEM_REMOVED)
                        .at(step, None, written);
                }
                _ => self.descend(step, read.unwrap_or(our_rest), written.unwrap_or(their_rest)),
            }
        }
        self.descend(Step::Items, our_rest, their_rest);
        match (ours.contains.map(|id| reader.at(id)), theirs.contains.map(|id| writer.at(id))) {
            (None, _) => {}
            (Some(_), None) => _ = self.warn(&KEYWORD).about("contains"),
            (Some(read), Some(written)) => {
                self.doubt("contains", read, written);
                if ours.facet("maxContains").is_some() && !self.fits(written, read) {
                    self.warn(&KEYWORD_CHANGED).about("contains");
                }
            }
        }
    }
}
