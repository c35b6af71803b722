//! The decisions about a broker's several log directories (`docs/internals/design/disks.md`).
//!
//! | file | decides |
//! |---|---|
//! | `roster` | which of the configured paths have this node's directories, and which are new or offline |
//! | `homes` | which directory has each log after a restart, whatever step a move had reached |
//! | `twins` | which of several logs of one partition counts |
//! | `placement` | which directory gets a new log |
//! | `catch_up` | the rounds of a move, and when its last step begins |

mod catch_up;
mod homes;
mod placement;
mod roster;
mod twins;

pub use catch_up::{CatchUp, CopyRound, RoundEnd};
pub use homes::{DirListing, Leftover, MOVES_DIR_NAME, MoveEntry, MoveStage, Resolution, resolve};
pub use placement::{Candidate, choose_dir};
pub use roster::{Admission, Found, Membership, admit};
pub use twins::{Twin, choose_twin};
