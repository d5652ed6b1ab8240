//! The modules in a Go program, as Go's `debug/buildinfo` reads them. Stripped programs have them, too.

use std::io::{self, Read, Seek, SeekFrom};

use elf::abi::{EI_NIDENT, SHF_ALLOC};
use elf::endian::{AnyEndian, EndianParse};
use elf::file::{Class, FileHeader, parse_ident};
use elf::section::{SectionHeader, SectionHeaderTable};

use crate::limits::{Budget, invalid, reason};
use crate::package::{Kind, Package};

const MAGIC: &[u8] = b"\xff Go buildinf:";
const HEADER_BYTES: usize = 32;
/// Since Go 1.18, the texts follow the header. Before, the header pointed at them.
const FLAG_INLINE: u8 = 2;
/// Length of the marks around the list of modules.
const SENTINEL_BYTES: usize = 16;
const PART_LIMIT_BYTES: u64 = 4 << 20;

/// Returns no packages for scripts, and for programs in other languages.
pub(super) fn read(file: impl Read + Seek, budget: &mut Budget) -> io::Result<Vec<Package>> {
    let mut program = Program { file, budget };
    let layout = match program.layout() {
        Ok(layout) => layout,
        Err(error) => return reason(error).map(|_| Vec::new()),
    };
    let Some(section) = layout.section(".go.buildinfo") else {
        return match layout.section(".note.go.buildid") {
            Some(_) => Err(invalid(
                "programs of Go before 1.13 do not list their modules",
            )),
            None => Ok(Vec::new()),
        };
    };

    let info = program.part(section.sh_offset, section.sh_size)?;
    let (header, mut rest) = info
        .split_at_checked(HEADER_BYTES)
        .filter(|(header, _)| header.starts_with(MAGIC))
        .ok_or_else(damaged)?;
    if header[15] & FLAG_INLINE != 0 {
        let release = counted(&mut rest).ok_or_else(damaged)?;
        let modules = counted(&mut rest).ok_or_else(damaged)?;
        return Ok(packages(release, modules));
    }

    let [release, modules] = layout.words(&header[16..])?;
    Ok(packages(
        &program.string(&layout, release)?,
        &program.string(&layout, modules)?,
    ))
}

fn damaged() -> io::Error {
    invalid("the build information of the Go program is damaged")
}

struct Layout {
    header: FileHeader<AnyEndian>,
    sections: Vec<SectionHeader>,
    names: Vec<u8>,
}

impl Layout {
    fn section(&self, name: &str) -> Option<&SectionHeader> {
        let has_name = |section: &&SectionHeader| {
            let rest = self.names.get(section.sh_name as usize..);
            rest.is_some_and(|rest| rest.starts_with(name.as_bytes()))
        };
        self.sections.iter().find(has_name)
    }

    /// Reads two numbers with the size of pointers.
    fn words(&self, bytes: &[u8]) -> io::Result<[u64; 2]> {
        let order = self.header.endianness;
        let mut at = 0;
        let mut next = || match self.header.class {
            Class::ELF32 => order.parse_u32_at(&mut at, bytes).map(u64::from),
            Class::ELF64 => order.parse_u64_at(&mut at, bytes),
        };
        Ok([next().map_err(invalid)?, next().map_err(invalid)?])
    }

    fn offset_of(&self, address: u64) -> io::Result<u64> {
        let within = |section: &SectionHeader| {
            let distance = address.checked_sub(section.sh_addr)?;
            let is_loaded = section.sh_flags & u64::from(SHF_ALLOC) != 0;
            let offset = section.sh_offset.checked_add(distance)?;
            (is_loaded && distance < section.sh_size).then_some(offset)
        };
        self.sections.iter().find_map(within).ok_or_else(damaged)
    }
}

/// Reads only the needed parts, each with a limit. The library's own reader allocates any size that a file names.
struct Program<'a, R> {
    file: R,
    budget: &'a mut Budget,
}

impl<R: Read + Seek> Program<'_, R> {
    fn part(&mut self, offset: u64, length: u64) -> io::Result<Vec<u8>> {
        if length > PART_LIMIT_BYTES {
            return Err(damaged());
        }
        self.budget.spend(length);

        let mut bytes = vec![0; length as usize];
        self.file.seek(SeekFrom::Start(offset))?;
        self.file.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    fn layout(&mut self) -> io::Result<Layout> {
        let beginning = self.part(0, 64)?;
        let (ident, tail) = beginning.split_at(EI_NIDENT);
        let header = parse_ident::<AnyEndian>(ident)
            .and_then(|ident| FileHeader::parse_tail(ident, tail))
            .map_err(invalid)?;

        let length = u64::from(header.e_shnum) * u64::from(header.e_shentsize);
        let table = self.part(header.e_shoff, length)?;
        let table = SectionHeaderTable::new(header.endianness, header.class, &table);
        let names = table.get(header.e_shstrndx.into()).map_err(invalid)?;
        Ok(Layout {
            header,
            sections: table.iter().collect(),
            names: self.part(names.sh_offset, names.sh_size)?,
        })
    }

    /// Reads a string of Go, which is a pointer and a length.
    fn string(&mut self, layout: &Layout, address: u64) -> io::Result<Vec<u8>> {
        let string = self.part(layout.offset_of(address)?, 16)?;
        match layout.words(&string)? {
            [_, 0] => Ok(Vec::new()),
            [data, length] => self.part(layout.offset_of(data)?, length),
        }
    }
}

/// Takes bytes that follow their length, which is a varint.
fn counted<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let last = rest.iter().take(4).position(|byte| byte & 0x80 == 0)?;
    let digits = rest.split_off(..=last)?.iter().rev();
    let length = digits.fold(0, |length, byte| length << 7 | usize::from(byte & 0x7f));
    rest.split_off(..length)
}

fn packages(release: &[u8], modules: &[u8]) -> Vec<Package> {
    let end = modules.len().saturating_sub(SENTINEL_BYTES);
    let modules = String::from_utf8_lossy(modules.get(SENTINEL_BYTES..end).unwrap_or_default());

    let mut packages = Vec::new();
    for line in modules.lines() {
        match line.splitn(4, '\t').collect::<Vec<_>>()[..] {
            ["mod" | "dep", name, version, ..] => {
                packages.push(Package::new(Kind::Go, name, version))
            }
            // A local folder has no version, so the module that it replaces stands for it.
            ["=>", name, version, ..] if version.starts_with('v') => {
                packages.pop();
                packages.push(Package::new(Kind::Go, name, version));
            }
            _ => {}
        }
    }

    let release = String::from_utf8_lossy(release);
    packages.push(Package::new(Kind::Go, "stdlib", semantic(&release)));
    packages
}

/// Writes a release as Go's advisories do: `go1.21rc2 X:boringcrypto` is `1.21.0-rc.2`.
fn semantic(release: &str) -> String {
    let Some(name) = release
        .strip_prefix("go")
        .and_then(|rest| rest.split([' ', '-']).next())
    else {
        return release.to_owned();
    };
    let preview = |stage| {
        let (numbers, count) = name.split_once(stage)?;
        Some((numbers, format!("-{stage}.{count}")))
    };
    let (numbers, suffix) = preview("rc")
        .or_else(|| preview("beta"))
        .unwrap_or((name, String::new()));

    match numbers.matches('.').count() {
        1 => format!("{numbers}.0{suffix}"),
        _ => format!("{numbers}{suffix}"),
    }
}
