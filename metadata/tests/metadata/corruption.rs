//! A log entry that is corrupt on every drive stops the node with an error instead of being skipped.

use cairn_metadata::{FlushPolicy, NodeFailure, StartError};
use cairn_state_machine::Operation;

use super::world::{DRIVES, World, dir, gateway, write};

/// Fills the target entry so that it can be found in the log files.
const FILL_BYTE: u8 = 0xAB;

/// Flips bits in every copy of the target entry.
fn corrupt_entry(world: &World) {
    let files = world.files.shared();
    let mut flipped = 0;
    for log in (0..DRIVES).map(|drive| dir(drive).join("log")) {
        for segment in files.list(&log).unwrap() {
            let path = log.join(&segment.name);
            let file = files.open(&path).unwrap();
            let mut bytes = vec![0; usize::try_from(file.len().unwrap()).unwrap()];
            file.read_exact_at(&mut bytes, 0).unwrap();
            for (block, at) in bytes.chunks(512).zip((0..).step_by(512)) {
                if block.iter().all(|byte| *byte == FILL_BYTE) {
                    world.files.flip_bit(&path, at, 3).unwrap();
                    flipped += 1;
                }
            }
        }
    }
    assert!(flipped > 0, "the entry was not found on any drive");
}

#[test]
fn entry_corrupt_on_all_drives_prevents_start() {
    let mut world = World::new(47);
    // Avoid flushes, so that the entry must be replayed.
    world.config.flush = FlushPolicy::default();
    world.run(async |world| {
        let node = world.start().await.unwrap();
        let client = gateway(&node).await;
        let encrypted_secret = vec![FILL_BYTE; 20_000].into();
        client.propose(vec![Operation::PutRootKey { id: "x".into(), encrypted_secret }]).await.unwrap();
        for value in 0..40 {
            client.propose(vec![write("a", value)]).await.unwrap();
        }
        client.close().await;
        node.close().await.unwrap();
    });
    corrupt_entry(&world);
    for _ in 0..2 {
        world.run(async |world| {
            let error = world.start().await.err().unwrap();
            let StartError::Stopped(NodeFailure::Log(why)) = &error else { panic!("{error}") };
            assert!(why.contains("could not be read from any drive"), "{why}");
        });
    }
}
