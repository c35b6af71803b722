//! The members that hold locks in a share partition.

use super::unfinished::Unfinished;
use siphasher::sip::SipHasher13;

/// At most this many members hold locks. The list is searched linearly.
const MEMBERS_MAX: usize = 2048;

/// The digest of a member's ID. It is the same on all brokers and in all releases, because a new leader inherits locks by it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct MemberKey(pub u64);

impl MemberKey {
    #[must_use]
    pub fn of(member_id: &str) -> Self {
        let prefix = [0x9e37_79b9_7f4a_7c15_u64, 0xc2b2_ae3d_27d4_eb4f, 1].map(u64::to_le_bytes);
        MemberKey(SipHasher13::new().hash(&[prefix.as_flattened(), member_id.as_bytes()].concat()))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Holder {
    pub(super) member: MemberKey,
    /// The member got its locks from an earlier leader.
    pub(super) is_inherited: bool,
}

#[derive(Debug, Default)]
pub(super) struct Holders {
    /// By the numbers that runs use. The number of a holder without locks is free.
    holders: Vec<Holder>,
}

impl Holders {
    pub(super) fn holder(&self, number: u16) -> Holder {
        self.holders[usize::from(number)]
    }

    /// The holders that have locks.
    pub(super) fn holding<'a>(&'a self, records: &'a Unfinished) -> impl Iterator<Item = &'a Holder> {
        self.holders.iter().enumerate().filter(|(number, _)| records.locks_of(*number) > 0).map(|(_, it)| it)
    }

    /// The number for a holder's new locks. `None` if too many members hold locks.
    pub(super) fn number_for(&mut self, holder: Holder, is_free: impl Fn(usize) -> bool) -> Option<u16> {
        let known = self.holders.iter().position(|it| *it == holder);
        let number =
            known.or_else(|| (0..self.holders.len()).find(|it| is_free(*it))).unwrap_or(self.holders.len());
        if number == MEMBERS_MAX {
            return None;
        }
        self.holders.resize(self.holders.len().max(number + 1), holder);
        self.holders[number] = holder;
        u16::try_from(number).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_of_a_member_never_changes() {
        assert_eq!(MemberKey::of("member-1"), MemberKey(0x155a_47d9_dd6a_ec83));
    }
}
