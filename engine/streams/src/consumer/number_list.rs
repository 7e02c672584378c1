//! The numbers of the consumers that share a filter subject.

/// Consumer numbers in ascending order.
#[derive(Debug, Default)]
pub(super) struct NumberList {
    numbers: Vec<u32>,
    /// Where the last search succeeded.
    cursor: usize,
}

impl NumberList {
    pub(super) fn as_slice(&self) -> &[u32] {
        &self.numbers
    }

    pub(super) fn insert(&mut self, number: u32) {
        self.numbers.insert(self.numbers.partition_point(|&other| other < number), number);
    }

    pub(super) fn remove(&mut self, number: u32) {
        if let Ok(at) = self.numbers.binary_search(&number) {
            self.numbers.remove(at);
        }
    }

    /// Whether any number passes `test`. The search starts at the last match, so that the acks of all consumers for
    /// one message take linear time together.
    pub(super) fn any(&mut self, mut test: impl FnMut(u32) -> bool) -> bool {
        let (count, start) = (self.numbers.len(), self.cursor.min(self.numbers.len()));
        let found = (start..count).chain(0..start).find(|&at| self.numbers.get(at).is_some_and(|&number| test(number)));
        self.cursor = found.unwrap_or(start);
        found.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acks_in_any_order_take_linear_time() {
        const COUNT: u32 = 1000;
        for step in [1, 7, COUNT - 1] {
            let mut list = NumberList::default();
            (0..COUNT).for_each(|number| list.insert(number));
            let (mut is_acked, mut tests) = (vec![false; COUNT as usize], 0);
            for acks in 1..=COUNT {
                is_acked[(acks * step % COUNT) as usize] = true;
                let is_needed = list.any(|number| {
                    tests += 1;
                    !is_acked[number as usize]
                });
                assert_eq!(is_needed, acks < COUNT);
            }
            assert!(tests <= 3 * COUNT, "{tests} tests with step {step}");
        }
    }

    #[test]
    fn search_covers_the_list_after_it_shrinks() {
        let mut list = NumberList::default();
        (1..=3).for_each(|number| list.insert(number));
        assert!(list.any(|number| number == 3));
        list.remove(3);
        list.remove(2);
        assert!(list.any(|number| number == 1));
    }
}
