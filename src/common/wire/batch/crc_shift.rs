//! Advances a CRC-32C over zero bytes without reading them. With this a batch can be sealed without reading all of it.
//!
//! A CRC without its initial and final complement is linear over GF(2): the CRC of two byte strings combined by XOR is
//! the XOR of their CRCs. The constant bytes of a batch are therefore read only once, with zeros in place of the
//! variable bytes. The variable bytes are read for each batch, with zeros in place of the constant ones. (Source: the
//! construction of `crc32_combine` in zlib, by Mark Adler.)

/// Updates a CRC state with `bytes`. A state is a CRC without the initial and final bit inversion.
pub(super) fn advance(state: u32, bytes: &[u8]) -> u32 {
    !crc32c::crc32c_append(!state, bytes)
}

/// A 32 × 32 matrix over GF(2), by columns.
type Matrix = [u32; 32];

fn apply(matrix: &Matrix, state: u32) -> u32 {
    let columns = matrix.iter().enumerate();
    columns.fold(0, |sum, (bit, column)| if state >> bit & 1 == 1 { sum ^ column } else { sum })
}

/// The effect of a fixed number of zero bytes on a CRC state, as four lookup tables.
#[derive(Clone)]
pub(super) struct CrcShift {
    bytes: usize,
    tables: Box<[[u32; 256]; 4]>,
}

impl CrcShift {
    /// Computes the tables for this number of zero bytes.
    pub(super) fn new(bytes: usize) -> Self {
        let mut power: Matrix = std::array::from_fn(|bit| advance(1 << bit, &[0]));
        let mut matrix: Matrix = std::array::from_fn(|bit| 1 << bit);
        let mut rest = bytes;
        while rest > 0 {
            if rest & 1 == 1 {
                matrix = std::array::from_fn(|bit| apply(&power, matrix[bit]));
            }
            power = std::array::from_fn(|bit| apply(&power, power[bit]));
            rest >>= 1;
        }
        let table = |byte: usize| {
            std::array::from_fn(|value| apply(&matrix, u32::try_from(value).unwrap_or(0) << (8 * byte)))
        };
        CrcShift { bytes, tables: Box::new(std::array::from_fn(table)) }
    }

    /// The number of zero bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the CRC state that results from appending the zero bytes to `state`.
    pub(super) fn apply(&self, state: u32) -> u32 {
        let [a, b, c, d] = state.to_le_bytes();
        self.tables[0][usize::from(a)]
            ^ self.tables[1][usize::from(b)]
            ^ self.tables[2][usize::from(c)]
            ^ self.tables[3][usize::from(d)]
    }
}

#[cfg(test)]
mod tests {
    use super::{CrcShift, advance};
    use ringlog_base::random::Random;

    #[test]
    fn a_shift_is_what_zeros_do() {
        let mut random = Random::new(3);
        for bytes in [0, 1, 2, 3, 7, 64, 995, 1024, 70_000] {
            let (shift, zeros) = (CrcShift::new(bytes), vec![0; bytes]);
            for _ in 0..20 {
                let state = u32::try_from(random.next_u64() >> 32).unwrap();
                assert_eq!(shift.apply(state), advance(state, &zeros), "{bytes} zeros");
            }
        }
    }
}
