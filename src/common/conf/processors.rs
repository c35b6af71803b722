//! Lists of processors, as the kernel and `taskset -c` write them.

use super::ConfigLayers;
use ringlog_base::SortedSet;

/// The size of glibc's set of processors.
const PROCESSORS_MAX: usize = 1024;

/// Parses a list such as `0-3,8`. The result is in ascending order, without repetitions.
#[must_use]
pub fn processor_list(text: &str) -> Option<Vec<usize>> {
    let number = |text: &str| text.trim().parse::<usize>().ok().filter(|number| *number < PROCESSORS_MAX);
    let mut all = SortedSet::new();
    for part in text.trim().split_terminator(',') {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        all.extend(Some(number(first)?..=number(last)?).filter(|range| !range.is_empty())?);
    }
    Some(all.into_iter().collect())
}

/// Reads the setting `processor.list`.
pub(super) fn of(layers: &ConfigLayers, problems: &mut Vec<String>) -> Vec<usize> {
    let (text, source) = layers.value("processor.list");
    processor_list(text).unwrap_or_else(|| {
        problems.push(format!("processor.list = {text:?} ({source}): must be numbers below {PROCESSORS_MAX} or ranges, such as 2-15,18"));
        Vec::new()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_and_numbers_make_a_sorted_set() {
        assert_eq!(processor_list("8, 2-4,3\n"), Some(vec![2, 3, 4, 8]));
        assert_eq!(processor_list(""), Some(vec![]));
        assert_eq!(
            ["4-2", "1-", "-1", "all", ",", "0-99999999999", "1 2"].map(processor_list),
            [const { None }; 7]
        );
    }
}
