//! A radix trie of wildcard subjects, in which non-branching tokens share one edge.
//!
//! A filter uses memory proportional to its length regardless of its token count, and a lookup visits at most twice as
//! many nodes as there are filters.

use crate::collections::hash::SeededState;
use crate::collections::paged_slab::PagedSlab;
use crate::collections::split_map::SplitMap;
use crate::invariants::require;
use crate::subjects::subject;

#[derive(Debug, Default)]
struct Node {
    /// Tokens on the edge from the parent.
    label: Box<[u8]>,
    /// Children whose label starts with a literal token, keyed by that token.
    children: Option<Box<SplitMap<Box<[u8]>, u32>>>,
    /// The child whose label starts with `*`.
    star_child: Option<u32>,
    /// List ID of the filter that ends at this node.
    exact: Option<u32>,
    /// List ID of the filter that ends at this node followed by `>`.
    full_wildcard: Option<u32>,
}

impl Node {
    fn child(&self, token: &[u8]) -> Option<u32> {
        if token == b"*" {
            return self.star_child;
        }
        self.children.as_ref().and_then(|children| children.get(token).copied())
    }

    fn set_child(&mut self, token: &[u8], child: u32, hash: &SeededState) {
        if token == b"*" {
            self.star_child = Some(child);
        } else {
            let children = self.children.get_or_insert_with(|| Box::new(SplitMap::with_hasher(hash.clone())));
            children.insert(token.into(), child);
        }
    }

    fn remove_child(&mut self, token: &[u8]) {
        if token == b"*" {
            self.star_child = None;
        } else if let Some(children) = &mut self.children {
            children.remove(token);
            if children.is_empty() {
                self.children = None;
            }
        }
    }

    fn has_list(&self) -> bool {
        self.exact.is_some() || self.full_wildcard.is_some()
    }

    fn only_child(&self) -> Option<u32> {
        let children = self.children.as_ref().map_or(0, |children| children.len());
        match (self.star_child, children) {
            (Some(child), 0) => Some(child),
            (None, 1) => self.children.as_ref().and_then(|children| children.values().next().copied()),
            _ => None,
        }
    }

    fn is_leaf(&self) -> bool {
        self.star_child.is_none() && self.children.is_none()
    }

    fn list(&mut self, full_wildcard: bool) -> &mut Option<u32> {
        if full_wildcard {
            &mut self.full_wildcard
        } else {
            &mut self.exact
        }
    }
}

/// Maps wildcard filters to list IDs.
#[derive(Debug)]
pub struct WildcardTrie {
    nodes: PagedSlab<Node>,
    root: u32,
    hash: SeededState,
}

/// Strips a trailing `>` and returns whether there was one.
fn strip_full_wildcard(filter: &[u8]) -> (&[u8], bool) {
    match filter {
        b">" => (&[], true),
        [path @ .., b'.', b'>'] => (path, true),
        path => (path, false),
    }
}

fn first_token(path: &[u8]) -> &[u8] {
    path.split(|&b| b == b'.').next().unwrap_or(&[])
}

/// Skips `length` bytes of whole tokens and the following dot.
fn skip_tokens(path: &[u8], length: usize) -> &[u8] {
    path.get(length + 1..).unwrap_or(&[])
}

/// Returns the byte length of the leading tokens common to `a` and `b`.
fn common_prefix_len(a: &[u8], b: &[u8]) -> usize {
    let mut shared = 0;
    for (left, right) in subject::tokens(a).zip(subject::tokens(b)) {
        if left != right {
            break;
        }
        shared += left.len() + 1;
    }
    shared.saturating_sub(1)
}

/// Returns the rest of `subject` after matching `label`, or `None` on a mismatch.
fn strip_label<'a>(label: &[u8], mut subject: Option<&'a [u8]>) -> Option<Option<&'a [u8]>> {
    for want in subject::tokens(label) {
        let (have, rest) = split_token(subject?);
        if want != b"*" && want != have {
            return None;
        }
        subject = rest;
    }
    Some(subject)
}

/// Like `strip_label`, but also returns `None` if nothing is left. Lowers `ignored_bytes` as `find_ignored` does.
fn compare_label<'a>(label: &[u8], mut subject: &'a [u8], ignored_bytes: &mut usize) -> Option<&'a [u8]> {
    for want in subject::tokens(label) {
        let (have, rest) = split_token(subject);
        if want != b"*" {
            *ignored_bytes = rest.map_or(0, <[u8]>::len).min(*ignored_bytes);
            if want != have {
                return None;
            }
        }
        subject = rest?;
    }
    Some(subject)
}

#[inline]
fn split_token(subject: &[u8]) -> (&[u8], Option<&[u8]>) {
    match memchr::memchr(b'.', subject) {
        Some(dot) => (subject.get(..dot).unwrap_or(&[]), subject.get(dot + 1..)),
        None => (subject, None),
    }
}

impl WildcardTrie {
    /// Creates an empty trie.
    pub fn new(hash: SeededState) -> Self {
        let mut nodes = PagedSlab::default();
        let root = nodes.insert(Node::default());
        Self { nodes, root, hash }
    }

    /// Returns the list ID of a valid filter, calling `new` to create it if necessary.
    pub fn get_or_insert_with(&mut self, filter: &[u8], new: impl FnOnce() -> u32) -> u32 {
        let (mut rest, full_wildcard) = strip_full_wildcard(filter);
        let mut node = self.root;
        while !rest.is_empty() {
            let token = first_token(rest);
            let Some(child) = self.nodes.get(node).and_then(|n| n.child(token)) else {
                node = self.add_leaf(node, rest);
                break;
            };
            let label = self.nodes.get(child).map_or(&[][..], |n| &n.label);
            let (shared, whole) = (common_prefix_len(label, rest), label.len());
            node = if shared == whole { child } else { self.split(node, child, shared) };
            rest = skip_tokens(rest, shared);
        }
        match self.nodes.get_mut(node) {
            Some(n) => *n.list(full_wildcard).get_or_insert_with(new),
            None => new(),
        }
    }

    fn add_leaf(&mut self, parent: u32, label: &[u8]) -> u32 {
        let leaf = self.nodes.insert(Node { label: label.into(), ..Node::default() });
        self.attach(parent, leaf);
        leaf
    }

    fn attach(&mut self, parent: u32, child: u32) {
        let token: Box<[u8]> = self.nodes.get(child).map_or(&[][..], |n| first_token(&n.label)).into();
        if let Some(n) = self.nodes.get_mut(parent) {
            n.set_child(&token, child, &self.hash);
        }
    }

    /// Splits the edge to `child` after `length` bytes of its label. Returns the new node.
    fn split(&mut self, parent: u32, child: u32, length: usize) -> u32 {
        let Some(n) = self.nodes.get_mut(child) else { return parent };
        let label = std::mem::take(&mut n.label);
        n.label = skip_tokens(&label, length).into();
        let middle = self.nodes.insert(Node { label: label.get(..length).unwrap_or(&[]).into(), ..Node::default() });
        self.attach(middle, child);
        self.attach(parent, middle);
        middle
    }

    /// Removes a filter and prunes unused nodes.
    pub fn remove(&mut self, filter: &[u8]) {
        let (mut rest, full_wildcard) = strip_full_wildcard(filter);
        let mut path = vec![self.root];
        while let (false, Some(&node)) = (rest.is_empty(), path.last()) {
            let Some(child) = self.nodes.get(node).and_then(|n| n.child(first_token(rest))) else { return };
            let label = self.nodes.get(child).map_or(&[][..], |n| &n.label);
            if common_prefix_len(label, rest) != label.len() {
                return;
            }
            rest = skip_tokens(rest, label.len());
            path.push(child);
        }
        if let Some(n) = path.last().and_then(|&node| self.nodes.get_mut(node)) {
            *n.list(full_wildcard) = None;
        }
        self.prune(path);
    }

    /// Removes or merges redundant nodes, working up from the end of `path`.
    fn prune(&mut self, mut path: Vec<u32>) {
        while let (Some(node), Some(&parent)) = (path.pop(), path.last()) {
            let Some(n) = self.nodes.get(node).filter(|n| !n.has_list()) else { return };
            if n.is_leaf() {
                let token: Box<[u8]> = first_token(&n.label).into();
                self.nodes.remove(node);
                if let Some(p) = self.nodes.get_mut(parent) {
                    p.remove_child(&token);
                }
            } else {
                if let Some(child) = n.only_child() {
                    self.merge(parent, node, child);
                }
                return;
            }
        }
    }

    /// Removes `node` and merges its two edges.
    fn merge(&mut self, parent: u32, node: u32, child: u32) {
        let Some(n) = self.nodes.remove(node) else { return };
        if let Some(c) = self.nodes.get_mut(child) {
            c.label = [&n.label[..], b".", &c.label].concat().into();
        }
        self.attach(parent, child);
    }

    /// Calls `visit` with the list ID of each filter that matches `subject`. Wildcards in `subject` are treated as
    /// literals.
    #[inline]
    pub fn for_each_match(&self, subject: &[u8], visit: &mut impl FnMut(u32)) {
        if self.nodes.len() == 1 && self.nodes.get(self.root).is_some_and(|n| n.full_wildcard.is_none()) {
            return;
        }
        self.walk(self.root, Some(subject), visit);
    }

    /// Returns the length of the start of `subject` that a lookup compares with literal tokens, with the dot after it.
    /// The same filters match every subject that has this start and as many tokens.
    pub(super) fn measure_compared(&self, subject: &[u8]) -> usize {
        let mut ignored_bytes = subject.len();
        self.find_ignored(self.root, subject, &mut ignored_bytes);
        subject.len() - ignored_bytes
    }

    /// Takes the steps of `walk`, and lowers `ignored_bytes` to what follows each token that it compares.
    fn find_ignored(&self, node: u32, rest: &[u8], ignored_bytes: &mut usize) {
        let Some(n) = self.nodes.get(node) else { return };
        let (token, after) = split_token(rest);
        let mut literal = None;
        if let Some(children) = &n.children {
            *ignored_bytes = after.map_or(0, <[u8]>::len).min(*ignored_bytes);
            literal = children.get(token).copied();
        }
        for child in [literal, n.star_child].into_iter().flatten() {
            let label = self.nodes.get(child).map_or(&[][..], |c| &c.label);
            if let Some(rest) = compare_label(label, rest, ignored_bytes) {
                self.find_ignored(child, rest, ignored_bytes);
            }
        }
    }

    /// Checks that the trie has no redundant node. Returns the number of filters.
    pub(super) fn check_invariants(&self) -> Result<usize, &'static str> {
        let is_needed = |node: &Node| node.has_list() || !(node.is_leaf() || node.only_child().is_some());
        let is_compact = self.nodes.iter().all(|(id, node)| id == self.root || is_needed(node));
        require(is_compact, "a trie node ends a filter or branches")?;
        Ok(self.nodes.iter().map(|(_, node)| node.exact.iter().chain(&node.full_wildcard).count()).sum())
    }

    /// Matches `rest` below `node`. The subscription token limit bounds the recursion depth.
    fn walk(&self, node: u32, rest: Option<&[u8]>, visit: &mut impl FnMut(u32)) {
        let Some(n) = self.nodes.get(node) else { return };
        let Some(rest) = rest else {
            n.exact.into_iter().for_each(visit);
            return;
        };
        if let Some(list) = n.full_wildcard {
            visit(list);
        }
        if n.is_leaf() {
            return;
        }
        let (token, _) = split_token(rest);
        let literal = n.children.as_ref().and_then(|children| children.get(token).copied());
        for child in [literal, n.star_child].into_iter().flatten() {
            let label = self.nodes.get(child).map_or(&[][..], |c| &c.label);
            if let Some(rest) = strip_label(label, Some(rest)) {
                self.walk(child, rest, visit);
            }
        }
    }

    #[cfg(test)]
    /// Returns the number of nodes.
    pub fn nodes(&self) -> usize {
        self.nodes.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::collections::hash::seeded_state;

    fn collect_matches(trie: &WildcardTrie, subject: &str) -> Vec<u32> {
        let mut all = Vec::new();
        trie.for_each_match(subject.as_bytes(), &mut |list| all.push(list));
        all.sort_unstable();
        all
    }

    #[test]
    fn common_prefixes_share_nodes() {
        let mut trie = WildcardTrie::new(seeded_state(1));
        let long = "a.".repeat(1000);
        for (list, end) in ["*", ">", "x.*", "y.>"].iter().enumerate() {
            trie.get_or_insert_with(format!("{long}{end}").as_bytes(), || list as u32);
        }
        assert_eq!(trie.nodes(), 1 + 1 + 3);
        assert_eq!(collect_matches(&trie, &format!("{long}x")), [0, 1]);
        assert_eq!(collect_matches(&trie, &format!("{long}x.y")), [1, 2]);
        assert_eq!(collect_matches(&trie, &format!("{long}y.y.y")), [1, 3]);
        assert!(collect_matches(&trie, long.trim_end_matches('.')).is_empty());
        for end in ["*", "x.*", ">", "y.>"] {
            trie.remove(format!("{long}{end}").as_bytes());
        }
        assert_eq!(trie.nodes(), 1);
    }

    #[test]
    fn filter_can_be_prefix_of_another() {
        let mut trie = WildcardTrie::new(seeded_state(1));
        for (list, filter) in ["a.*.c.*.e", "a.*", "a.*.c", "*", ">", "a.*.>"].iter().enumerate() {
            assert_eq!(trie.get_or_insert_with(filter.as_bytes(), || list as u32), list as u32);
        }
        assert_eq!(trie.get_or_insert_with(b"a.*.c", || 99), 2);
        assert_eq!(collect_matches(&trie, "a.b.c"), [2, 4, 5]);
        trie.remove(b"a.*.c");
        trie.remove(b"a.*");
        assert_eq!(collect_matches(&trie, "a.b.c"), [4, 5]);
        assert_eq!(collect_matches(&trie, "a.b.c.d.e"), [0, 4, 5]);
        assert_eq!(collect_matches(&trie, "a.b"), [4]);
    }
}
