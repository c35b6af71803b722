//! Turns the texts into a graph, and checks the keywords on the way. A queue keeps chains of `$ref` off the stack.

use super::decimal::Decimal;
use super::explain::clip;
use super::model::{
    ANYTHING, Criterion, Facet, Graph, Id, NOTHING, Node, Property, TYPES, Type, Typed, UNEVALUATED, address,
};
use super::pattern;
use super::resolve::{Draft, Place, Resolver, pointer};
use crate::tree::Tree;
use ringlog_base::{LookupMap, Order, SortedSet};

/// Returns the graph and the first flaw of the last file. A keyword with a flaw doesn't count, so that a stored schema
/// always loads. As in Confluent's registry, definitions that nothing uses aren't checked.
pub(super) fn load(files: &[(&str, Tree)]) -> (Graph, Option<String>) {
    let mut loader = Loader { nodes: vec![Node::Anything, Node::Nothing], ..Loader::default() };
    let Some(own) = loader.resolver.index(files) else {
        return (Graph { nodes: loader.nodes, root: ANYTHING }, None);
    };
    let root = loader.schema(own, own.tree);
    while let Some((id, place)) = loader.queue.pop() {
        loader.nodes[id] = loader.node(place);
    }
    if !shorten_aliases(&mut loader.nodes) {
        loader.refuse(own, own.tree, "a chain of `$ref` leads back to itself and never reaches a schema");
    }
    let flaw = loader
        .flaw
        .map(|(tree, cause)| format!("at #{}: {cause}", clip(&pointer(own.tree, tree).unwrap_or_default())));
    (Graph { nodes: loader.nodes, root }, flaw)
}

/// Points each alias at the end of its chain. Returns false if a chain is a circle.
fn shorten_aliases(nodes: &mut [Node]) -> bool {
    let mut are_sound = true;
    let mut visitors = vec![None; nodes.len()];
    for start in 0..nodes.len() {
        let mut chain = Vec::new();
        let mut end = start;
        while let Node::Alias(next) = nodes[end] {
            let is_circle = visitors[end].replace(start) == Some(start);
            are_sound &= !is_circle;
            chain.push(end);
            end = if is_circle { ANYTHING } else { next };
        }
        chain.into_iter().for_each(|id| nodes[id] = Node::Alias(end));
    }
    are_sound
}

/// The type that a keyword is about, and the first draft that has it.
fn subject(keyword: &str) -> Option<(Type, Draft)> {
    Some(match keyword {
        "minimum" | "maximum" | "exclusiveMinimum" | "exclusiveMaximum" | "multipleOf" => {
            (Type::Number, Draft::Four)
        }
        "minLength" | "maxLength" | "pattern" | "format" => (Type::String, Draft::Four),
        "items" | "additionalItems" | "minItems" | "maxItems" | "uniqueItems" => (Type::Array, Draft::Four),
        "contains" => (Type::Array, Draft::Six),
        "prefixItems" => (Type::Array, Draft::Of2020),
        "properties" | "patternProperties" | "additionalProperties" | "required" => {
            (Type::Object, Draft::Four)
        }
        "minProperties" | "maxProperties" | "dependencies" => (Type::Object, Draft::Four),
        "propertyNames" => (Type::Object, Draft::Six),
        "dependentRequired" | "dependentSchemas" => (Type::Object, Draft::Of2019),
        _ => return None,
    })
}

/// The text that all equal values share, and their type.
fn canonical(value: &Tree) -> (String, Type) {
    let of = match value {
        Tree::Null => Type::Null,
        Tree::Bool(_) => Type::Boolean,
        Tree::Number(_) => Type::Number,
        Tree::Text(_) => Type::String,
        Tree::Array(_) => Type::Array,
        Tree::Object(_) => Type::Object,
    };
    let mut value = value.clone().sorted();
    value.rewrite_numbers(|text| Decimal::new(text).canonical());
    (value.to_string(), of)
}

/// More branches are sorted, so that two schemas have theirs in one order and match in linear time.
const UNSORTED_BRANCHES_MAX: usize = 50;

#[derive(Default)]
struct Loader<'a> {
    resolver: Resolver<'a>,
    nodes: Vec<Node>,
    ids: LookupMap<usize, Id>,
    queue: Vec<(Id, Place<'a>)>,
    flaw: Option<(&'a Tree, String)>,
}

impl<'a> Loader<'a> {
    fn refuse(&mut self, place: Place<'a>, tree: &'a Tree, cause: &str) {
        if place.is_own && self.flaw.is_none() {
            self.flaw = Some((tree, cause.to_owned()));
        }
    }

    fn expect<T: Default>(&mut self, place: Place<'a>, tree: &'a Tree, what: &str) -> T {
        if place.is_own && self.flaw.is_none() {
            self.refuse(place, tree, &format!("expected {what}, but found {}", clip(&tree.to_string())));
        }
        T::default()
    }

    fn list(&mut self, place: Place<'a>, tree: &'a Tree) -> &'a [Tree] {
        if let Tree::Array(items) = tree { items } else { self.expect(place, tree, "an array") }
    }

    fn text(&mut self, place: Place<'a>, tree: &'a Tree) -> Option<&'a str> {
        tree.as_text().or_else(|| self.expect(place, tree, "a string"))
    }

    fn names(&mut self, place: Place<'a>, tree: &'a Tree) -> SortedSet<String> {
        let Tree::Array(names) = tree else { return self.expect(place, tree, "an array of property names") };
        names.iter().filter_map(|name| self.text(place, name).map(str::to_owned)).collect()
    }

    fn entries(&mut self, place: Place<'a>, keyword: &str) -> &'a [(String, Tree)] {
        match place.tree.get(keyword) {
            Some(Tree::Object(entries)) => entries,
            Some(other) => self.expect(place, other, "an object"),
            None => &[],
        }
    }

    fn add(&mut self, node: Node) -> Id {
        self.nodes.push(node);
        self.nodes.len() - 1
    }

    fn schema(&mut self, outer: Place<'a>, tree: &'a Tree) -> Id {
        match tree {
            Tree::Bool(_) if outer.draft == Draft::Four => self.expect(outer, tree, "an object in draft 4"),
            Tree::Bool(false) => NOTHING,
            Tree::Bool(true) => ANYTHING,
            Tree::Object(entries) if entries.is_empty() => ANYTHING,
            Tree::Object(_) => self.ids.get(&address(tree)).copied().unwrap_or_else(|| {
                let id = self.add(Node::Anything);
                self.ids.insert(address(tree), id);
                self.queue.push((id, self.resolver.enter(outer, tree)));
                id
            }),
            _ => self.expect(outer, tree, "a schema, which is an object or a boolean"),
        }
    }

    fn subschema(&mut self, place: Place<'a>, keyword: &str) -> Id {
        match place.tree.get(keyword) {
            Some(Tree::Bool(false)) => NOTHING,
            Some(Tree::Bool(true)) | None => ANYTHING,
            Some(tree) => self.schema(place, tree),
        }
    }

    fn reference(&mut self, place: Place<'a>, tree: &'a Tree) -> Id {
        let Some(text) = self.text(place, tree) else { return ANYTHING };
        if let Some(target) = self.resolver.resolve(place, text) {
            return self.schema(target, target.tree);
        }
        let hint = if text.starts_with('#') {
            ""
        } else {
            "; the registry fetches nothing, so list it in `references`"
        };
        self.refuse(place, tree, &format!("{} is not in the schema or its references{hint}", clip(text)));
        ANYTHING
    }

    fn node(&mut self, place: Place<'a>) -> Node {
        let Tree::Object(entries) = place.tree else { return Node::Anything };
        let is_modern = place.draft >= Draft::Of2019;
        if !is_modern && let Some(reference) = place.tree.get("$ref") {
            return Node::Alias(self.reference(place, reference));
        }
        let mut parts = self.types(place, entries);
        for (keyword, tree) in entries {
            parts.extend(self.part(place, keyword, tree));
        }
        let node = self.combine(Criterion::All, parts);
        if !is_modern {
            return node;
        }
        match UNEVALUATED.map(|keyword| self.subschema(place, keyword)) {
            [ANYTHING, ANYTHING] => node,
            rests => Node::Unevaluated(self.add(node), rests),
        }
    }

    fn combine(&mut self, criterion: Criterion, mut parts: Vec<Node>) -> Node {
        match parts.len() {
            0 if criterion == Criterion::All => Node::Alias(ANYTHING),
            1 => parts.remove(0),
            _ => Node::Combined(criterion, parts.into_iter().map(|part| self.add(part)).collect()),
        }
    }

    /// The node for a keyword that is about values of all types.
    fn part(&mut self, place: Place<'a>, keyword: &str, tree: &'a Tree) -> Option<Node> {
        let values = |keyword, values: &[Tree]| {
            let values: Vec<_> = values.iter().map(canonical).collect();
            let types = values.iter().fold(0, |types, (_, of)| types | *of as u8);
            Node::Values { keyword, types, values: values.into_iter().map(|(text, _)| text).collect() }
        };
        Some(match keyword {
            "$ref" | "$dynamicRef" | "$recursiveRef" if place.draft >= Draft::Of2019 => {
                Node::Alias(self.reference(place, tree))
            }
            "enum" => values("enum", self.list(place, tree)),
            "const" if place.draft >= Draft::Six => values("const", std::slice::from_ref(tree)),
            "not" => Node::Not(self.schema(place, tree)),
            "if" if place.draft >= Draft::Seven => {
                Node::Conditional(["if", "then", "else"].map(|keyword| self.subschema(place, keyword)))
            }
            "allOf" => self.branches(place, Criterion::All, tree),
            "anyOf" => self.branches(place, Criterion::Any, tree),
            "oneOf" => self.branches(place, Criterion::One, tree),
            "title" | "description" | "$id" | "$schema" => {
                self.text(place, tree);
                return None;
            }
            _ => return None,
        })
    }

    fn branches(&mut self, place: Place<'a>, criterion: Criterion, tree: &'a Tree) -> Node {
        let mut branches: Vec<_> = self.list(place, tree).iter().collect();
        if branches.len() > UNSORTED_BRANCHES_MAX {
            branches.order();
        }
        let parts = branches.into_iter().map(|branch| Node::Alias(self.schema(place, branch))).collect();
        self.combine(criterion, parts)
    }

    /// The nodes for `type`, or without it for each type that a keyword is about.
    fn types(&mut self, place: Place<'a>, entries: &'a [(String, Tree)]) -> Vec<Node> {
        let declared = place.tree.get("type");
        let mut types = Vec::new();
        for (keyword, _) in entries {
            if let Some((of, since)) = subject(keyword)
                && place.draft >= since
                && !types.contains(&of)
            {
                types.push(of);
            }
        }
        let names = match declared {
            Some(Tree::Array(names)) => names,
            Some(name) => std::slice::from_ref(name),
            None => return types.into_iter().map(|of| self.typed(place, of, false)).collect(),
        };
        let mut demanded = Vec::new();
        for name in names {
            match TYPES.iter().find(|(known, _)| name.as_text() == Some(known)) {
                Some((_, of)) if demanded.contains(of) => {}
                Some((_, of)) => demanded.push(*of),
                None => {
                    return self.expect(
                        place,
                        name,
                        "null, boolean, integer, number, string, array or object",
                    );
                }
            }
        }
        // Keywords about other types than the declared ones have no effect, but they must be valid.
        types.into_iter().filter(|of| !demanded.contains(of)).for_each(|of| _ = self.typed(place, of, false));
        let parts = demanded.into_iter().map(|of| self.typed(place, of, true)).collect();
        vec![self.combine(Criterion::Any, parts)]
    }

    fn typed(&mut self, place: Place<'a>, of: Type, is_demanded: bool) -> Node {
        let mut typed = Box::new(Typed { of, is_demanded, ..Typed::default() });
        let keywords: &[_] = match of {
            Type::Null | Type::Boolean => &[],
            Type::Integer | Type::Number => {
                &["minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum", "multipleOf"]
            }
            Type::String => &["minLength", "maxLength", "pattern", "format"],
            Type::Array => {
                self.array(place, &mut typed);
                &["minItems", "maxItems", "uniqueItems"]
            }
            Type::Object => {
                self.object(place, &mut typed);
                &["minProperties", "maxProperties"]
            }
        };
        typed.facets.extend(keywords.iter().filter_map(|keyword| self.facet(place, keyword)));
        Node::Typed(typed)
    }

    fn facet(&mut self, place: Place<'a>, keyword: &'static str) -> Option<Facet> {
        let tree = place.tree.get(keyword)?;
        let is_draft_4 = place.draft == Draft::Four;
        let is_flag = keyword == "uniqueItems" || (is_draft_4 && keyword.starts_with("exclusive"));
        let is_count = keyword != "multipleOf" && !keyword.ends_with("mum");
        let (text, number) = match tree {
            Tree::Bool(true) if keyword == "uniqueItems" => ("true", None),
            Tree::Bool(_) if is_flag => return None,
            _ if is_flag => return self.expect(place, tree, "true or false"),
            _ if matches!(keyword, "pattern" | "format") => (self.text(place, tree)?, None),
            Tree::Number(text) if !is_count || Decimal::new(text).is_integer() => {
                (&**text, Some(Decimal::new(text)))
            }
            _ => return self.expect(place, tree, if is_count { "an integer" } else { "a number" }),
        };
        if keyword == "pattern" {
            self.check_pattern(place, tree, text);
        }
        let is_set = |flag| is_draft_4 && place.tree.get(flag) == Some(&Tree::Bool(true));
        let is_exclusive = (keyword == "minimum" && is_set("exclusiveMinimum"))
            || (keyword == "maximum" && is_set("exclusiveMaximum"));
        Some(Facet { keyword, text: text.to_owned(), number, is_exclusive })
    }

    fn check_pattern(&mut self, place: Place<'a>, tree: &'a Tree, pattern: &str) {
        if let Some(flaw) = pattern::flaw(pattern) {
            self.refuse(place, tree, &format!("the regular expression {} {flaw}", clip(pattern)));
        }
    }

    fn array(&mut self, place: Place<'a>, typed: &mut Typed) {
        let (prefix, rest) = match place.tree.get("items") {
            _ if place.draft == Draft::Of2020 => (place.tree.get("prefixItems"), "items"),
            Some(tuple @ Tree::Array(_)) => (Some(tuple), "additionalItems"),
            _ => (None, "items"),
        };
        if let Some(prefix) = prefix {
            typed.prefix = self.list(place, prefix).iter().map(|item| self.schema(place, item)).collect();
        }
        typed.rest = self.subschema(place, rest);
        typed.has_rest = place.tree.get(rest).is_some();
        if place.draft >= Draft::Six && place.tree.get("contains").is_some() {
            typed.contains = Some(self.subschema(place, "contains"));
            if place.draft >= Draft::Of2019 {
                typed.facets.extend(
                    ["minContains", "maxContains"].into_iter().filter_map(|it| self.facet(place, it)),
                );
            }
            if typed.facet("minContains").is_none() {
                let number = Some(Decimal::new("1"));
                typed.facets.push(Facet {
                    keyword: "minContains",
                    text: "1".into(),
                    number,
                    is_exclusive: false,
                });
            }
        }
    }

    fn object(&mut self, place: Place<'a>, typed: &mut Typed) {
        for (name, tree) in self.entries(place, "properties") {
            let property =
                Property { schema: self.schema(place, tree), has_default: tree.get("default").is_some() };
            typed.properties.insert(name.clone(), property);
        }
        for (pattern, tree) in self.entries(place, "patternProperties") {
            self.check_pattern(place, tree, pattern);
            typed.patterns.insert(pattern.clone(), self.schema(place, tree));
        }
        typed.rest = self.subschema(place, "additionalProperties");
        typed.has_rest = place.tree.get("additionalProperties").is_some();
        if let Some(names) = place.tree.get("required") {
            typed.required = self.names(place, names);
        }
        if place.draft >= Draft::Six {
            typed.property_names = self.subschema(place, "propertyNames");
        }
        let keywords: &[_] = if place.draft >= Draft::Of2019 {
            &["dependentRequired", "dependentSchemas"]
        } else {
            &["dependencies"]
        };
        for &keyword in keywords {
            for (name, tree) in self.entries(place, keyword) {
                if keyword == "dependentRequired"
                    || (keyword == "dependencies" && matches!(tree, Tree::Array(_)))
                {
                    typed.dependent_names.insert(name.clone(), self.names(place, tree));
                } else {
                    typed.dependent_schemas.insert(name.clone(), self.schema(place, tree));
                }
            }
        }
    }
}
