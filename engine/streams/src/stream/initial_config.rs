//! The first sequence of a replica that starts from an empty log.
//!
//! Such a replica is opened with the current configuration, whose `first_seq` an update may have changed.

use super::command_records::{CommandRecord, CommandV1, NO_PROCESS};
use super::Stream;
use crate::entry::{self, RecordKind};
use crate::store::BlockStorage;

/// Returns the `first_seq` of the initial configuration, if the entry starts with that.
fn initial_first_seq(data: &[u8]) -> Option<u64> {
    let (_, body) = entry::decode(data)?.1.next().filter(|(kind, _)| *kind == RecordKind::Command)?;
    match CommandRecord::read(body).ok()? {
        CommandRecord { process_id: NO_PROCESS, command: CommandV1::Update(config), .. } => Some(config.first_seq),
        _ => None,
    }
}

impl<B: BlockStorage> Stream<B> {
    /// Takes the first sequence from the entry in `data`. Call before applying the first entry of the log.
    pub(super) fn adopt_first_seq(&mut self, data: &[u8]) {
        if let Some(first_seq) = initial_first_seq(data) {
            self.contents.store_mut().start_at(first_seq);
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::entry::EntryBuilder;
    use crate::store::MemoryBlocks;
    use crate::stream::{Effects, Stream, StreamConfig, StreamSetup};

    fn open(first_seq: u64) -> Stream<MemoryBlocks> {
        let config = StreamConfig { first_seq, ..StreamConfig::default() };
        Stream::open(StreamSetup::default(), config, MemoryBlocks::default()).unwrap().0
    }

    #[test]
    fn replica_opened_after_an_update_starts_at_the_original_sequence() {
        for (original, updated) in [(100, 0), (0, 100)] {
            let (mut leader, mut out, mut entry) = (open(original), Effects::default(), EntryBuilder::new(1));
            leader.set_leader(true, 1, &mut out);
            leader.propose_initial_config(&mut out);
            entry.push_records(&out.propose);
            let mut late = open(updated);
            late.apply(1, &entry.into_bytes(), &mut Effects::default());
            assert_eq!(late.state(), leader.state());
        }
    }
}
