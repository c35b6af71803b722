//! The two layouts of a mirror's omissions: as codes, and as the texts that `MetadataVersion::OLDEST` stores.

use super::{Long, Metadata};
use crate::{MirrorScope, Omission, OmissionCause, OmittedSubject};
use ringlog_wire::layout::Format;
use ringlog_wire::{enums, structs, values};

/// The layout of `MetadataVersion::OLDEST`.
pub(super) struct Worded;

/// These bytes stand for causes in the layout `Worded`. They are part of the format, and not messages.
const WORDED_CAUSES: [(OmissionCause, &str); 3] = [
    (
        OmissionCause::PositionsPending,
        "their positions haven't been copied since the reversal or the upgrade, so they may skip work",
    ),
    (
        OmissionCause::Recreated,
        "the source has a new topic of that name, and this cluster has only the old one",
    ),
    (OmissionCause::Deleted, "the source has deleted the topic"),
];

enums! {
    Metadata;
    OmittedSubject {
        1 Topic(name: Long),
        2 Group(name: Long),
        3 Groups,
        4 GroupSettings,
        5 Acls,
        6 Hidden,
        7 Unlisted,
        8 Other(name: Long),
    }
    OmissionCause {
        1 PositionsPending,
        2 Recreated,
        3 Deleted,
        4 Reported(text: Long),
    }
}

structs! {
    Metadata;
    MirrorScope { omissions, accepted: Long, expects_topics }
    MirrorScope as Worded { omissions: Worded, accepted: Long, expects_topics }
    Omission { subject, cause }
    Omission as Worded { subject: Worded, cause: Worded }
}

values! {
    Metadata;
    Box<MirrorScope> as Worded: |w, it| Worded::put(w, &**it), |r| Worded::get(r).map(Box::new);
    Vec<Omission> as Worded: |w, it| w.list(it, Worded::put), |r| Metadata::list(r, Worded::get);
    OmittedSubject as Worded:
        |w, it| Long::put(w, &it.to_string()),
        |r| Long::get(r).map(|name: String| OmittedSubject::from_name(&name));
    OmissionCause as Worded: |w, it| Long::put(w, &words_of(it).to_owned()), |r| Long::get(r).map(cause_of);
}

fn words_of(cause: &OmissionCause) -> &str {
    match cause {
        OmissionCause::Reported(text) => text,
        _ => WORDED_CAUSES.iter().find(|(known, _)| known == cause).map_or("", |(_, words)| words),
    }
}

fn cause_of(text: String) -> OmissionCause {
    let known = WORDED_CAUSES.into_iter().find(|(_, words)| *words == text);
    known.map_or(OmissionCause::Reported(text), |(cause, _)| cause)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ClusterState, MetadataRecord, MetadataVersion};
    use ringlog_wire::{Reader, Writer};

    /// A record as 0.4.0 writes it.
    const WORDED: &[u8] = b"\x40\x02m\x04\
        \x07groups\x5dtheir positions haven't been copied since the reversal or the upgrade, so they may skip work\
        \x08topic t\x4fthe source has a new topic of that name, and this cluster has only the old one\
        \x0dhidden names\x02w\
        \x02\x08group g\x01";

    const CODED: &[u8] = b"\x56\x02m\x04\x03\x01\x01\x02t\x02\x06\x04\x02w\x02\x08group g\x01";

    #[test]
    fn omissions_are_stored_as_codes_once_all_nodes_can_read_them() {
        let omissions = vec![
            Omission::POSITIONS_PENDING,
            Omission { subject: OmittedSubject::Topic("t".into()), cause: OmissionCause::Recreated },
            Omission { subject: OmittedSubject::Hidden, cause: OmissionCause::Reported("w".into()) },
        ];
        let scope = MirrorScope { omissions, accepted: vec!["group g".into()], expects_topics: true };
        for (version, bytes) in [(MetadataVersion::OLDEST, WORDED), (MetadataVersion::V0_5, CODED)] {
            let (mut state, mut writer) = (ClusterState::new("c"), Writer::new());
            state.apply(&MetadataRecord::Version(version));
            let record = state.scope_record(&"m".into(), scope.clone());
            record.encode(&mut writer);
            assert_eq!(writer.into_pieces().concat(), bytes);
            assert_eq!(MetadataRecord::decode(&mut Reader::new(bytes.into())), Ok(record));
        }
    }

    #[test]
    fn each_subject_and_each_cause_survives_the_worded_layout() {
        let names =
            ["topic t", "group a b", "groups", "settings of groups", "ACLs", "unlisted names", "ACL x"];
        for name in names {
            assert_eq!(OmittedSubject::from_name(name).to_string(), name);
        }
        for (cause, _) in WORDED_CAUSES {
            assert_eq!(cause_of(words_of(&cause).to_owned()), cause);
        }
    }
}
