//! Formats sizes and durations for people.

use bytesize::ByteSize;
use std::time::Duration;

/// Formats a size, such as "1.2 MB". A size that was given in powers of two is shown in powers of two.
#[must_use]
pub fn size_text(bytes: i64) -> String {
    let Ok(bytes) = u64::try_from(bytes) else { return bytes.to_string() };
    let is_binary = bytes.is_multiple_of(1 << 20) && !bytes.is_multiple_of(1_000_000_000);
    let size = ByteSize(bytes).display();
    if is_binary { size.iec() } else { size.si() }.to_string()
}

/// Formats a duration, such as "7d" or "1h 30m". Months and years aren't used, because their lengths vary.
#[must_use]
pub fn millis_text(millis: u64) -> String {
    const DAY: u64 = 86_400_000;
    let rest = humantime::format_duration(Duration::from_millis(millis % DAY));
    match (millis / DAY, millis % DAY) {
        (0, _) => rest.to_string(),
        (days, 0) => format!("{days}d"),
        (days, _) => format!("{days}d {rest}"),
    }
}
