//! Resolves addresses to functions, files and lines using symbols and debug information.

use std::collections::HashMap;
use std::path::Path;

use addr2line::Loader;
use object::{Object, ObjectSymbol, ReadCache};

use crate::modules::MappedFile;

/// `(function, file, line)`. An unknown file is empty and an unknown line is 0.
pub type Location = (String, String, u32);

/// Resolves addresses and caches the files that it opens.
pub struct Symbolizer<'a> {
    mapped: &'a [MappedFile],
    opened: HashMap<&'a Path, Option<Loader>>,
    symbols: HashMap<&'a Path, HashMap<u64, u64>>,
}

impl<'a> Symbolizer<'a> {
    pub(crate) fn new(mapped: &'a [MappedFile]) -> Self {
        Symbolizer { mapped, opened: HashMap::new(), symbols: HashMap::new() }
    }

    /// Returns the functions at an address, innermost first. There are several if code was inlined.
    pub fn resolve(&mut self, address: u64) -> Vec<Location> {
        let Some(file) = self.mapped.iter().find(|file| file.range.contains(&address)) else {
            return vec![("unknown".to_owned(), String::new(), 0)];
        };
        let relative = address.wrapping_sub(file.bias);
        let file_name = file.path.file_name().map_or_else(String::new, |name| name.to_string_lossy().into_owned());
        let loader = self.opened.entry(&file.path).or_insert_with(|| Loader::new(&file.path).ok());
        let Some(loader) = loader else { return vec![(file_name, String::new(), 0)] };
        let mut locations = inlined_frames(loader, relative);
        // Prefer the symbol, which has the full path. Debug information gives only the last name component.
        let symbols = self.symbols.entry(&file.path).or_insert_with(|| symbol_sizes(&file.path));
        let symbol = loader.find_symbol_info(relative).filter(|symbol| {
            // A stripped library has only exported symbols, so the nearest one may not contain the address.
            symbols.get(&symbol.address()).is_some_and(|&size| relative < symbol.address() + size)
        });
        let symbol = symbol.map(|symbol| demangle(symbol.name()));
        match (locations.last_mut(), symbol) {
            (Some(outermost), Some(name)) => outermost.0 = name,
            (Some(_), None) => {}
            (None, name) => {
                locations.push((name.unwrap_or_else(|| format!("{file_name}+{relative:#x}")), file_name, 0))
            }
        }
        locations
    }
}

/// Returns the sizes of a file's symbols by start address.
fn symbol_sizes(path: &Path) -> HashMap<u64, u64> {
    let Ok(opened) = std::fs::File::open(path) else { return HashMap::new() };
    let cache = ReadCache::new(opened);
    let Ok(file) = object::File::parse(&cache) else { return HashMap::new() };
    let mut by_address = HashMap::new();
    for symbol in file.symbols().chain(file.dynamic_symbols()).filter(|symbol| symbol.size() > 0) {
        by_address.entry(symbol.address()).or_insert(symbol.size());
    }
    by_address
}

fn inlined_frames(loader: &Loader, address: u64) -> Vec<Location> {
    let mut locations = Vec::new();
    let Ok(mut frames) = loader.find_frames(address) else { return locations };
    while let Ok(Some(frame)) = frames.next() {
        let Some(function) = frame.function else { break };
        let name = function.raw_name().map_or_else(|_| "unknown".to_owned(), |name| demangle(&name));
        let (file, line) = frame.location.map_or((None, None), |at| (at.file, at.line));
        locations.push((name, file.unwrap_or_default().to_owned(), line.unwrap_or(0)));
    }
    locations
}

/// Demangles a symbol name without Rust's hash suffix.
fn demangle(name: &str) -> String {
    format!("{:#}", addr2line::demangle_auto(name.into(), None))
}
