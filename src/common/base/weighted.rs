//! Divides work into portions.

/// Each chunk ends with the item that brings it to the weight `limit`.
pub fn weighted_chunks<T>(
    items: Vec<T>,
    limit: usize,
    weight: fn(&T) -> usize,
) -> impl Iterator<Item = Vec<T>> {
    let mut items = items.into_iter();
    std::iter::from_fn(move || {
        let (mut chunk, mut sum) = (Vec::new(), 0);
        while sum < limit
            && let Some(item) = items.next()
        {
            sum = weight(&item).saturating_add(sum);
            chunk.push(item);
        }
        (!chunk.is_empty()).then_some(chunk)
    })
}
