//! The facts about the network card and the socket buffers.
#![expect(clippy::disallowed_methods, reason = "this runs in a command, beside no shard")]

use super::gather::read;
use std::path::Path;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NetworkFacts {
    /// The fastest card that is up. A container usually sees none.
    pub card: Option<CardFacts>,
    /// The three numbers of `net.ipv4.tcp_rmem` and of `tcp_wmem`. The last is the largest size of a buffer.
    pub buffers: Option<[[u64; 3]; 2]>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CardFacts {
    pub name: String,
    /// `None` if the driver doesn't say, as in most virtual machines.
    pub bytes_per_second: Option<u64>,
    pub receive_queues: usize,
    /// Whether the kernel passes received packets on to other processors (RPS).
    pub is_steered: bool,
}

/// `root` is the directory that has `sys` and `proc`.
pub(super) fn gather(root: &Path) -> NetworkFacts {
    let folders = std::fs::read_dir(root.join("sys/class/net")).into_iter().flatten().flatten();
    let card = folders.filter_map(|folder| card(&folder.path())).max_by_key(|card| card.bytes_per_second);
    let sizes = |name| {
        let text = read(root.join("proc/sys/net/ipv4").join(name));
        <[u64; 3]>::try_from(Vec::from_iter(text.split_whitespace().flat_map(str::parse))).ok()
    };
    NetworkFacts { card, buffers: sizes("tcp_rmem").zip(sizes("tcp_wmem")).map(Into::into) }
}

fn card(folder: &Path) -> Option<CardFacts> {
    let name = folder.file_name()?.to_str()?;
    // The name becomes part of commands for root.
    let is_plain = name.chars().all(|it| it.is_ascii_alphanumeric() || "._-".contains(it));
    let is_card = is_plain && folder.join("device").exists() && read(folder.join("operstate")) != "down";
    let queues = std::fs::read_dir(folder.join("queues")).ok().filter(|_| is_card)?.flatten();
    Some(CardFacts {
        name: name.to_owned(),
        bytes_per_second: read(folder.join("speed"))
            .parse::<u64>()
            .ok()
            .filter(|it| *it > 0)
            .map(|mbit| mbit * 125_000),
        receive_queues: queues.filter(|queue| queue.file_name().to_string_lossy().starts_with("rx-")).count(),
        is_steered: read(folder.join("queues/rx-0/rps_cpus")).contains(|it| it != '0' && it != ','),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fastest_real_card_that_is_up_counts() {
        let root = std::env::temp_dir().join(format!("ringlog-network-{}", std::process::id()));
        let write = |path: &str, text: &str| {
            std::fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
            std::fs::write(root.join(path), text).unwrap();
        };
        for (name, speed, state) in
            [("eth0", "-1", "up"), ("eth1", "25000", "up"), ("eth2", "40000", "down"), ("a;b", "99000", "up")]
        {
            for (file, text) in
                [("speed", speed), ("operstate", state), ("device", ""), ("queues/rx-0/rps_cpus", "00,0f\n")]
            {
                write(&format!("sys/class/net/{name}/{file}"), text);
            }
        }
        write("proc/sys/net/ipv4/tcp_rmem", "1\t2\t3\n");
        write("proc/sys/net/ipv4/tcp_wmem", "4\t5\t6\n");
        let card = CardFacts {
            name: "eth1".into(),
            bytes_per_second: Some(3_125_000_000),
            receive_queues: 1,
            is_steered: true,
        };
        assert_eq!(gather(&root), NetworkFacts { card: Some(card), buffers: Some([[1, 2, 3], [4, 5, 6]]) });
        std::fs::remove_dir_all(&root).unwrap();
        assert_eq!(gather(&root), NetworkFacts::default());
    }
}
