//! Targets for what a drive stores: chunks, stripes, the drive's own files, and journals.

use std::sync::LazyLock;

use bytes::Bytes;
use cairn_core::clock::ManualClock;
use cairn_core::entropy::SeededEntropy;
use cairn_core::{
    BucketId, ChunkHeader, ChunkName, ClusterId, DriveId, ExtentId, Geometry, NodeId, ObjectKey, SessionId, StripeId,
    WallTime, WriteId,
};
use cairn_erasure::{Origin, TocEntry, read_toc};
use cairn_journal::files::reserve::{RESERVE_FILE, Reserve};
use cairn_journal::{
    Append, BodyReader, Damage, FileSystem, IndexFileOptions, Journal, JournalError, Options, OwnerKind, RecordHeader,
    RecordInfo, RecordName, RecoveryHandler,
};
use cairn_storage_node::member_record::MemberStage;
use cairn_storage_node::{DriveClass, DriveIdentity, Formation, MemberRecord, RaftMember, ScrubProgress, Slot};
use cairn_test_support::faulty_fs::FaultyFs;

use super::{checksum, dir, disk_with, files_in};

const WRITE: WriteId = WriteId { session: SessionId(1), counter: 2 };
pub const CHUNK: ChunkName = ChunkName { stripe: StripeId(WRITE), position: 1, write: WRITE };
pub const CHUNK_DATA: &[u8] = &[7; 576];

pub fn chunk(input: &[u8]) -> bool {
    let Ok(header) = ChunkHeader::decode(&Bytes::copy_from_slice(input)) else { return false };
    assert_eq!(header.encode(), input);
    let first_block = header.aligned(0..header.length().min(1));
    _ = header.verify(0, &vec![7; first_block.len()]);
    true
}

pub fn chunk_samples() -> Vec<Vec<u8>> {
    let header = |geometry| ChunkHeader::compute(CHUNK, geometry, 512, WallTime(1), &[CHUNK_DATA.into()]);
    [Geometry::new(4, 2), Geometry::lrc(4, 2, 2)].map(|geometry| header(geometry.unwrap()).encode().into()).into()
}

/// The input is a stripe's table of contents without its checksum.
pub fn stripe(input: &[u8]) -> bool {
    let Some((entries, trailer)) = input.split_last_chunk::<48>() else { return false };
    let mut trailer = *trailer;
    trailer[16..20].copy_from_slice(&(entries.len() as u32).to_be_bytes());
    let sealed = [entries, &trailer, &checksum("stripe table of contents", &[entries, &trailer])].concat();
    _ = read_toc(CHUNK.stripe, &[input, &[0; 16]].concat());
    let Ok(entries) = read_toc(CHUNK.stripe, &sealed) else { return false };
    assert_eq!(minicbor::decode::<Vec<TocEntry>>(&minicbor::to_vec(&entries).unwrap()).unwrap(), entries);
    true
}

pub fn stripe_samples() -> Vec<Vec<u8>> {
    let entry = |ordinal: u16| TocEntry {
        extent: ExtentId { write: WRITE, ordinal },
        bucket: BucketId(3),
        key: ObjectKey::new("key").unwrap(),
        version: None,
        part: Some(1),
        object_offset: 0,
        offset: ordinal.into(),
        length: 1,
        origin: Some(Origin { is_last: true, is_encrypted: false, write: Some(WRITE), logical_length: None }),
    };
    let entries = [0, 1].map(|ordinal| minicbor::to_vec(entry(ordinal)).unwrap()).concat();
    vec![[&entries[..], b"cairntoc\x01\0\0\0\0\0\0\x02", &[0; 8], &WRITE.to_bytes(), &[0; 8]].concat()]
}

/// The input needs no valid checksum to reach the JSON parsers, because that checksum is checked after decoding.
pub fn drive(input: &[u8]) -> bool {
    let identity = DriveIdentity::decode(input);
    let identity = identity.map(|identity| assert_eq!(DriveIdentity::decode(&identity.encode()), Ok(identity)));
    let member =
        MemberRecord::decode(input).map(|member| assert_eq!(MemberRecord::decode(&member.encode()), Ok(member)));
    let position = ScrubProgress::decode(&[input, &checksum("drive scrub position", &[input])].concat());
    identity.is_ok() || member.is_ok() || position.is_some()
}

pub fn drive_samples() -> Vec<Vec<u8>> {
    let (cluster, node, drive, slot) = (ClusterId(1), NodeId(2), DriveId(3), Some(Slot { number: 1, of: 2 }));
    let (state, created, class) = (Formation::Formed, WallTime(4), DriveClass::Metadata);
    let membership = Some(RaftMember { member: 5, stage: MemberStage::Joining });
    vec![
        DriveIdentity { cluster, node, drive, state, created, slot, class }.encode(),
        MemberRecord { starts: 1, generation: 2, superseded_by: Some(3), consent: Some(4), membership }.encode(),
        [&b"CAIRNSCR\x01\x06\0\0\0\0\0"[..], &CHUNK.to_bytes(), &[1; 40]].concat(),
    ]
}

/// The input is the sequence number and the entries of the table in a drive's reserve file.
pub fn reserve(input: &[u8]) -> bool {
    let Some((sequence, entries)) = input.split_first_chunk::<8>() else { return false };
    let table = [&b"CAIRNRSV"[..], &1u64.to_be_bytes(), sequence, &entries.len().to_be_bytes(), entries].concat();
    let table = [&table[..], blake3::hash(&table).as_bytes()].concat();
    let disk = disk_with([(RESERVE_FILE, &table[..]), ("prefix", b"data")]);
    disk.open(&dir().join(RESERVE_FILE)).unwrap().allocate(1 << 20).unwrap();
    let Ok(reserve) = Reserve::load(disk.shared(), &dir()) else { return false };
    for entry in reserve.list(&dir()).unwrap().iter().filter(|entry| entry.name != RESERVE_FILE) {
        let Ok(file) = reserve.open(&dir().join(&entry.name)) else { continue };
        let length = file.len().unwrap();
        _ = file.read_exact_at(&mut [0; 2], length.saturating_sub(2));
        _ = file.write_all_vectored_at(&[CHUNK_DATA.into()], length).and_then(|()| file.sync_data());
        _ = reserve.remove(&dir().join(&entry.name)).and_then(|()| reserve.sync_dir(&dir()));
    }
    true
}

pub fn reserve_samples() -> Vec<Vec<u8>> {
    let numbers = |numbers: &[u64]| numbers.iter().flat_map(|number| number.to_be_bytes()).collect::<Vec<_>>();
    let (first, second) =
        (numbers(&[1, 6, 4, 9, 1, 8 << 16, 9 << 16]), numbers(&[5, 0, 1 << 16, 1, 9 << 16, 10 << 16]));
    vec![[&first[..], b"prefix", &second, b"whole"].concat()]
}

#[derive(Default)]
struct Found(Vec<RecordInfo>);

impl RecoveryHandler for Found {
    fn verify(&mut self, _: &RecordHeader, body: &BodyReader<'_>) -> bool {
        body.read(0..body.body_bytes()).is_ok_and(|body| body.iter().all(|&byte| byte == 7))
    }

    fn found(&mut self, record: &RecordInfo) {
        self.0.push(*record);
    }

    fn damaged(&mut self, _: &Damage) {}
}

pub fn open_journal(
    disk: &FaultyFs,
    dir: &std::path::Path,
    owner: &[u8; 8],
) -> Result<(Journal, Vec<RecordInfo>), JournalError> {
    let options = Options::new(OwnerKind(*owner), ManualClock::at(WallTime(1)), SeededEntropy::new(0));
    let index_file = owner.starts_with(b"chunks").then(IndexFileOptions::default);
    let (segment_bytes, mut found) = (Options::SEGMENT_BYTES_MIN, Found::default());
    let options = Options { segment_bytes, initial_segment_bytes: segment_bytes, index_file, ..options };
    Journal::open(disk.shared(), dir, options, &mut found).map(|(journal, _)| (journal, found.0))
}

fn records(first: u8, lengths: &[usize]) -> Vec<Append> {
    let record = |(name, &length)| Append::new(RecordName::new(&[name]), "head".into(), vec![vec![7; length].into()]);
    (first..).zip(lengths).map(record).collect()
}

/// The files of a journal with a sealed and an active segment, both with deleted records, and an index file.
static JOURNAL: LazyLock<Vec<(String, Vec<u8>)>> = LazyLock::new(|| {
    let disk = disk_with([]);
    let (mut journal, _) = open_journal(&disk, &dir(), b"chunks\0\0").unwrap();
    let mut deleted = Vec::new();
    for first in [0, 10, 20, 30] {
        deleted.push((
            journal.append_group(records(first, &[9, 9, 3000, 9000])).unwrap()[usize::from(first % 4)],
            first + first % 4,
        ));
    }
    deleted.iter().for_each(|(location, name)| assert!(journal.punch(*location, &RecordName::new(&[*name])).unwrap()));
    journal.close().unwrap();
    files_in(&disk, &dir())
});

/// The places in [`JOURNAL`] that an input can change, as file number and offset: each on-disk structure, the entries of each
/// footer, and the frames of the index file.
static STRUCTURES: LazyLock<Vec<(usize, usize)>> = LazyLock::new(|| {
    let offsets = |bytes: &[u8]| {
        let starts = (0..bytes.len()).step_by(32).filter(|&at| bytes[at..].starts_with(b"CAIRN"));
        let with_contents = |at: usize| match &bytes[at + 5..at + 8] {
            b"END" => vec![at, at + 96 - 4096],
            b"IDX" => vec![at, 4096, 4096 + 256],
            _ => vec![at],
        };
        starts.flat_map(with_contents).collect::<Vec<_>>()
    };
    (0..).zip(&*JOURNAL).flat_map(|(file, (_, bytes))| offsets(bytes).into_iter().map(move |at| (file, at))).collect()
});

/// Recomputes the checksum of the structure at this offset, if its lengths allow that.
fn seal(bytes: &mut [u8], at: usize) -> Option<()> {
    let number = |bytes: &[u8], at: usize| Some(u32::from_be_bytes(*bytes.get(at..)?.first_chunk()?) as usize);
    let (context, covered, start, length) = match bytes.get(at..at + 96)?.first_chunk()? {
        b"CAIRNSEG" => ("journal segment header", 64, 0, 0),
        b"CAIRNGRP" => ("journal group header", 80, at + 96, number(bytes, at + 64)?),
        b"CAIRNREC" => ("journal record envelope", 64, at + 80, usize::from(bytes[at + 9]) + number(bytes, at + 56)?),
        b"CAIRNEND" => ("journal footer", 80, at + 96 - 4096, number(bytes, at + 60)?),
        b"CAIRNIDX" => {
            let mut frame = 4096;
            bytes[24..40].fill(0);
            while let Some(end) = number(bytes, frame).filter(|&length| length > 24).map(|length| frame + length) {
                let (covered, sum) = bytes.get_mut(frame..end)?.split_last_chunk_mut()?;
                *sum = checksum("journal index frame", &[covered]);
                let chain = checksum("journal index chain", &[&bytes[24..40], &bytes[end - 16..end]]);
                bytes[24..40].copy_from_slice(&chain);
                frame = end;
            }
            ("journal index header", 4080, 0, 0)
        }
        _ => return None,
    };
    let sum = checksum(context, &[bytes.get(at..at + covered)?, bytes.get(start..start + length)?]);
    bytes.get_mut(at + covered..at + covered + 16)?.copy_from_slice(&sum);
    Some(())
}

/// The input is a list of changes to a valid journal: a structure, an offset in it, a length, and new bytes. A length of 254
/// clears the structure's block, and 255 truncates the file there.
pub fn journal(mut input: &[u8]) -> bool {
    let mut files = JOURNAL.clone();
    while let Some((&[structure, offset, length], rest)) = input.split_first_chunk() {
        let (file, at) = STRUCTURES[usize::from(structure) % STRUCTURES.len()];
        let (bytes, new);
        (bytes, (new, input)) = (&mut files[file].1, rest.split_at(rest.len().min(usize::from(length % 254 % 9))));
        match length {
            254 => bytes.iter_mut().skip(at / 4096 * 4096).take(4096).for_each(|byte| *byte = 0),
            255 => bytes.truncate(at + usize::from(offset)),
            _ => bytes.iter_mut().skip(at + usize::from(offset)).zip(new).for_each(|(old, new)| *old = *new),
        }
    }
    STRUCTURES.iter().for_each(|&(file, at)| _ = seal(&mut files[file].1, at));
    let disk = disk_with(files.iter().map(|(name, bytes)| (&name[..], &bytes[..])));
    let Ok((mut journal, found)) = open_journal(&disk, &dir(), b"chunks\0\0") else { return false };
    let intact = found.iter().filter(|info| journal.reader().read_record(info.location, &info.name).is_ok()).count();
    found.iter().step_by(2).for_each(|info| _ = journal.punch(info.location, &info.name));
    let Ok(appended) = journal.append_group(records(99, &[9])) else { return false };
    disk.crash();
    let (journal, _) = open_journal(&disk, &dir(), b"chunks\0\0").expect("a journal that was opened once opens again");
    journal.reader().read_record(appended[0], &RecordName::new(&[99])).expect("an acknowledged record is kept");
    intact == 12
}

/// One sample for each structure, which overwrites eight bytes with the values that they already have.
pub fn journal_samples() -> Vec<Vec<u8>> {
    let unchanged = |(structure, &(file, at)): (u8, &(usize, usize))| {
        Some([&[structure, 40, 8], JOURNAL[file].1.get(at + 40..at + 48)?].concat())
    };
    (0..).zip(&*STRUCTURES).filter_map(unchanged).collect()
}
