//! A table of integers in as few bits as their ranges need (frame-of-reference encoding).
//!
//! Each column stores its smallest value once, and each row the difference from it. A column of equal values takes no
//! bits. All rows have the same length, so a cell is read without decoding the rows before it.

#[derive(Debug)]
pub(super) struct BitTable<const COLUMNS: usize> {
    smallest: [i64; COLUMNS],
    /// The bit of a row at which each column ends.
    ends: [u16; COLUMNS],
    len: usize,
    words: Box<[u64]>,
}

impl<const COLUMNS: usize> BitTable<COLUMNS> {
    pub(super) fn new(rows: &[[i64; COLUMNS]]) -> Self {
        let (mut smallest, mut ends, mut row_bits) = ([0; COLUMNS], [0; COLUMNS], 0);
        for column in 0..COLUMNS {
            let values = rows.iter().map(|row| row[column]);
            smallest[column] = values.clone().min().unwrap_or(0);
            let range = values.max().unwrap_or(0).abs_diff(smallest[column]);
            row_bits += (u64::BITS - range.leading_zeros()) as u16;
            ends[column] = row_bits;
        }
        let words = vec![0; (rows.len() * usize::from(row_bits)).div_ceil(64)].into();
        let mut table = BitTable { smallest, ends, len: rows.len(), words };
        for (row, values) in rows.iter().enumerate() {
            for column in (0..COLUMNS).filter(|column| values[*column] != smallest[*column]) {
                let (word, shift, bits) = table.place(row, column);
                let difference = values[column].abs_diff(smallest[column]);
                table.words[word] |= difference << shift;
                if shift + bits > 64 {
                    table.words[word + 1] |= difference >> (64 - shift);
                }
            }
        }
        table
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn heap_bytes(&self) -> usize {
        size_of_val(&*self.words)
    }

    pub(super) fn get(&self, row: usize, column: usize) -> i64 {
        let (word, shift, bits) = self.place(row, column);
        if bits == 0 {
            return self.smallest[column];
        }
        let high = if shift + bits > 64 { self.words[word + 1] << (64 - shift) } else { 0 };
        let difference = (self.words[word] >> shift | high) & (u64::MAX >> (64 - bits));
        self.smallest[column].wrapping_add_unsigned(difference)
    }

    pub(super) fn row(&self, row: usize) -> [i64; COLUMNS] {
        std::array::from_fn(|column| self.get(row, column))
    }

    /// The word in which a cell begins, its first bit in the word, and its number of bits.
    fn place(&self, row: usize, column: usize) -> (usize, usize, usize) {
        let start = column.checked_sub(1).map_or(0, |before| self.ends[before]);
        let bit = row * usize::from(self.ends[COLUMNS - 1]) + usize::from(start);
        (bit / 64, bit % 64, usize::from(self.ends[column] - start))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_of_every_width_are_read_back_at_every_bit_of_a_word() {
        for shift in 0..64 {
            let wide = [i64::MIN >> shift, i64::MAX >> shift, 0x5a5a_5a5a_5a5a_5a5a >> shift];
            let rows: Vec<_> = (0..192).map(|nth| [nth % 2, -7, wide[nth as usize % 3]]).collect();
            let table = BitTable::new(&rows);
            assert_eq!((0..table.len()).map(|row| table.row(row)).collect::<Vec<_>>(), rows);
            assert_eq!(table.heap_bytes(), 192 * (65 - shift) / 8);
        }
    }
}
