//! Finds the target of a `$ref` in the schema's own text and in its references. Nothing is ever fetched.

use super::model::address;
use crate::tree::Tree;
use percent_encoding::percent_decode_str;
use ringlog_base::LookupMap;

/// Each relative `$id` and `$ref` copies its base, so a longer `$id` doesn't count.
const URI_BYTES_MAX: usize = 500;
/// For the same reason, further subschemas can't be found by their `$id`, only by a pointer.
const RESOURCES_MAX: usize = 20_000;

#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub(super) enum Draft {
    Four,
    Six,
    Seven,
    Of2019,
    Of2020,
}

impl Draft {
    fn of(tree: &Tree) -> Option<Draft> {
        let uri = tree.get("$schema")?.as_text()?;
        let marks = [
            ("draft-04", Draft::Four),
            ("draft-06", Draft::Six),
            ("draft-07", Draft::Seven),
            ("draft/2019-09", Draft::Of2019),
            ("draft/2020-12", Draft::Of2020),
        ];
        marks.into_iter().find_map(|(mark, draft)| uri.contains(mark).then_some(draft))
    }
}

/// A subschema with what it inherits.
#[derive(Clone, Copy)]
pub(super) struct Place<'a> {
    pub(super) tree: &'a Tree,
    pub(super) draft: Draft,
    /// False in a reference.
    pub(super) is_own: bool,
    /// An index into `Resolver::resources`.
    resource: usize,
}

#[derive(Default)]
pub(super) struct Resolver<'a> {
    /// Each file and each subschema with an `$id`, with its base URI.
    resources: Vec<(String, Place<'a>)>,
    by_uri: LookupMap<String, usize>,
    by_address: LookupMap<usize, usize>,
    anchors: LookupMap<(usize, &'a str), Place<'a>>,
    /// The keys of the objects that a pointer has passed.
    keys: LookupMap<usize, LookupMap<&'a str, &'a Tree>>,
}

impl<'a> Resolver<'a> {
    /// Indexes the files, and returns the root of the last one.
    pub(super) fn index(&mut self, files: &'a [(&str, Tree)]) -> Option<Place<'a>> {
        let own = &files.last()?.1;
        let own_base = own.get("$id").or(own.get("id")).and_then(Tree::as_text).unwrap_or_default();
        let mut root = None;
        for (name, tree) in files {
            let draft = Draft::of(tree).or(Draft::of(own)).unwrap_or(Draft::Seven);
            let place = Place { tree, draft, is_own: std::ptr::eq(tree, own), resource: 0 };
            let place = self.add_resource(join(own_base, name), place);
            self.by_uri.insert((*name).to_owned(), place.resource);
            self.scan(place);
            root = Some(self.enter(place, tree));
        }
        root
    }

    fn add_resource(&mut self, uri: String, place: Place<'a>) -> Place<'a> {
        let place = Place { resource: self.resources.len(), ..place };
        self.by_uri.insert(uri.clone(), place.resource);
        self.by_address.insert(address(place.tree), place.resource);
        self.resources.push((uri, place));
        place
    }

    fn scan(&mut self, mut place: Place<'a>) {
        let tree = place.tree;
        let entries = match tree {
            Tree::Object(entries) => entries,
            Tree::Array(items) => return items.iter().for_each(|tree| self.scan(Place { tree, ..place })),
            _ => return,
        };
        let id = tree.get(if place.draft == Draft::Four { "id" } else { "$id" }).and_then(Tree::as_text);
        if let Some(id) = id {
            let (uri, anchor) = id.split_once('#').unwrap_or((id, ""));
            if !uri.is_empty() && self.resources.len() < RESOURCES_MAX {
                place = self.add_resource(join(&self.resources[place.resource].0, uri), place);
            }
            self.anchors.insert((place.resource, anchor), place);
        }
        for (key, tree) in entries {
            match (key.as_str(), tree) {
                ("$anchor" | "$dynamicAnchor", Tree::Text(anchor)) => {
                    self.anchors.insert((place.resource, anchor), place);
                }
                ("properties" | "definitions" | "$defs", Tree::Object(named)) => {
                    named.iter().for_each(|(_, tree)| self.scan(Place { tree, ..place }));
                }
                ("const" | "enum" | "default" | "examples", _) => {}
                _ => self.scan(Place { tree, ..place }),
            }
        }
    }

    /// The place of a tree within `outer`.
    pub(super) fn enter(&self, outer: Place<'a>, tree: &'a Tree) -> Place<'a> {
        let resource = self.by_address.get(&address(tree)).copied().unwrap_or(outer.resource);
        Place { tree, resource, ..outer }
    }

    pub(super) fn resolve(&mut self, from: Place<'a>, reference: &'a str) -> Option<Place<'a>> {
        let (uri, fragment) = reference.split_once('#').unwrap_or((reference, ""));
        let mut resource = from.resource;
        if !uri.is_empty() {
            resource = *self.by_uri.get(&join(&self.resources[resource].0, uri)).or(self.by_uri.get(uri))?;
        }
        let start = self.resources[resource].1;
        let mut place = self.enter(start, start.tree);
        if !fragment.is_empty() && !fragment.starts_with('/') {
            return self.anchors.get(&(place.resource, fragment)).copied();
        }
        for token in percent_decode_str(fragment).decode_utf8().ok()?.split('/').skip(1) {
            let child = self.child(place.tree, &token.replace("~1", "/").replace("~0", "~"))?;
            place = self.enter(place, child);
        }
        Some(place)
    }

    fn child(&mut self, tree: &'a Tree, key: &str) -> Option<&'a Tree> {
        let entries = match tree {
            Tree::Object(entries) => entries,
            Tree::Array(items) => return items.get(key.parse::<usize>().ok()?),
            _ => return None,
        };
        if self.keys.get(&address(tree)).is_none() {
            let mut keys = LookupMap::default();
            entries.iter().for_each(|(key, value)| keys.insert(key.as_str(), value));
            self.keys.insert(address(tree), keys);
        }
        self.keys.get(&address(tree))?.get(key).copied()
    }
}

/// Resolves a URI against a base, which may itself be relative, such as a reference's name.
fn join(base: &str, uri: &str) -> String {
    let scheme_end = |uri: &str| Some(uri.split('/').next()?.find(':')? + 1);
    if scheme_end(uri).is_some() || base.len() > URI_BYTES_MAX {
        return uri.to_owned();
    }
    let mut path = &base[scheme_end(base).unwrap_or(0)..];
    if let Some(host) = path.strip_prefix("//") {
        path = &host[host.find('/').unwrap_or(host.len())..];
    }
    let origin = &base[..base.len() - path.len()];
    let parent = |path: &str| path.rfind('/').unwrap_or(0);
    let mut folder = if uri.starts_with('/') { "" } else { &path[..parent(path)] };
    let mut rest = uri;
    while let Some((step @ ("" | "." | ".."), after)) = rest.split_once('/') {
        if step == ".." {
            folder = &folder[..parent(folder)];
        }
        rest = after;
    }
    if origin.is_empty() && folder.is_empty() { rest.to_owned() } else { format!("{origin}{folder}/{rest}") }
}

/// The JSON pointer of `target` within `tree`.
pub(super) fn pointer(tree: &Tree, target: &Tree) -> Option<String> {
    let within =
        |key: &dyn std::fmt::Display, child| pointer(child, target).map(|rest| format!("/{key}{rest}"));
    match tree {
        _ if std::ptr::eq(tree, target) => Some(String::new()),
        Tree::Array(items) => items.iter().enumerate().find_map(|(index, item)| within(&index, item)),
        Tree::Object(entries) => entries.iter().find_map(|(key, value)| within(key, value)),
        _ => None,
    }
}
