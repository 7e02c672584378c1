//! The mapped executable and libraries, and their unwind tables.

use std::fs::File;
use std::ops::Range;
use std::path::PathBuf;
use std::{fs, io};

use framehop::{ExplicitModuleSectionInfo, MayAllocateDuringUnwind, Module, Unwinder, UnwinderNative};
use object::{Object, ObjectSection, ObjectSegment, ReadCache, ReadRef, SegmentFlags};

const PAGE: u64 = 4096;

/// A file with mapped code. Subtracting `bias` converts a runtime address to the file's own address.
pub struct MappedFile {
    /// Address range of the code.
    pub range: Range<u64>,
    /// Load bias.
    pub bias: u64,
    /// The file path, or `[vdso]`.
    pub path: PathBuf,
}

/// The unwind tables of all mapped files.
pub type UnwindTables = UnwinderNative<Vec<u8>, MayAllocateDuringUnwind>;

type Section = Option<(Range<u64>, Vec<u8>)>;

/// Reads the memory map. Returns an unwinder, the mapped files and the end of the main thread's stack.
pub fn read() -> io::Result<(UnwindTables, Vec<MappedFile>, usize)> {
    let (mut unwinder, mut files, mut stack_end) = (UnwindTables::new(), Vec::new(), 0);
    for line in fs::read_to_string("/proc/self/maps")?.lines() {
        let Some((range, permissions, offset, name)) = parse(line) else { continue };
        if name == "[stack]" {
            stack_end = range.end as usize;
        }
        if !permissions.contains('x') || name.is_empty() {
            continue;
        }
        let module = if name == "[vdso]" {
            // SAFETY: the kernel maps this page readable and leaves it there as long as the process lives.
            let image =
                unsafe { std::slice::from_raw_parts(range.start as *const u8, (range.end - range.start) as usize) };
            module(image, name, &range, offset)
        } else if let Ok(file) = File::open(name) {
            module(&ReadCache::new(file), name, &range, offset)
        } else {
            None // replaced on disk: no symbols, frame pointer unwinding only
        };
        if let Some((module, bias)) = module {
            unwinder.add_module(module);
            files.push(MappedFile { range, bias, path: name.into() });
        }
    }
    Ok((unwinder, files, stack_end))
}

/// Parses a line of `/proc/self/maps` into address range, permissions, file offset and path.
fn parse(line: &str) -> Option<(Range<u64>, &str, u64, &str)> {
    let mut fields = line.splitn(6, ' ');
    let (from, to) = fields.next()?.split_once('-')?;
    let range = u64::from_str_radix(from, 16).ok()?..u64::from_str_radix(to, 16).ok()?;
    let (permissions, offset) = (fields.next()?, u64::from_str_radix(fields.next()?, 16).ok()?);
    Some((range, permissions, offset, fields.nth(2)?.trim_start()))
}

fn module<'a>(data: impl ReadRef<'a>, name: &str, range: &Range<u64>, offset: u64) -> Option<(Module<Vec<u8>>, u64)> {
    let file = object::File::parse(data).ok()?;
    let code = file.segments().find(|segment| {
        let is_code = matches!(segment.flags(), SegmentFlags::Elf { p_flags } if p_flags & object::elf::PF_X != 0);
        is_code && segment.file_range().0 / PAGE * PAGE <= offset
    })?;
    let bias = range.start.wrapping_sub(offset).wrapping_sub(code.address().wrapping_sub(code.file_range().0));
    let section = |name: &str| -> Section {
        let found = file.section_by_name(name)?;
        Some((found.address()..found.address() + found.size(), found.data().ok()?.to_vec()))
    };
    let range_of = |name: &str| {
        let found = file.section_by_name(name)?;
        Some(found.address()..found.address() + found.size())
    };
    let (eh_frame_svma, eh_frame) = section(".eh_frame").unzip();
    let (eh_frame_hdr_svma, eh_frame_hdr) = section(".eh_frame_hdr").unzip();
    let sections = ExplicitModuleSectionInfo {
        base_svma: 0,
        text_svma: range_of(".text"),
        got_svma: range_of(".got"),
        eh_frame_svma,
        eh_frame,
        eh_frame_hdr_svma,
        eh_frame_hdr,
        ..Default::default()
    };
    Some((Module::new(name.to_owned(), range.clone(), bias, sections), bias))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_path_with_spaces() {
        let line = "7f01-7f02 r-xp 00001000 08:01 131      /opt/my files/lib.so";
        assert_eq!(parse(line), Some((0x7f01..0x7f02, "r-xp", 0x1000, "/opt/my files/lib.so")));
        assert_eq!(parse("7f01-7f02 rw-p 00000000 00:00 0 "), Some((0x7f01..0x7f02, "rw-p", 0, "")));
    }
}
