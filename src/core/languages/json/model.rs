//! A schema as a graph, in which `$ref` is resolved and the drafts look alike.

use super::decimal::Decimal;
use ringlog_base::{SortedMap, SortedSet};

/// The index of a node.
pub(super) type Id = usize;
pub(super) const ANYTHING: Id = 0;
pub(super) const NOTHING: Id = 1;

pub(super) struct Graph {
    pub(super) nodes: Vec<Node>,
    pub(super) root: Id,
}

/// Keywords of several kinds in one schema become an `AllOf`, and a list of types becomes an `AnyOf`.
pub(super) enum Node {
    Anything,
    Nothing,
    /// Leads to a node that is no alias.
    Alias(Id),
    Typed(Box<Typed>),
    /// `enum` or `const`, with canonical texts.
    Values {
        keyword: &'static str,
        values: SortedSet<String>,
        types: u8,
    },
    Not(Id),
    /// `if`, `then` and `else`.
    Conditional([Id; 3]),
    Combined(Criterion, Vec<Id>),
    /// The schema's other keywords, and the schemas of `UNEVALUATED`.
    Unevaluated(Id, [Id; 2]),
}

pub(super) const UNEVALUATED: [&str; 2] = ["unevaluatedProperties", "unevaluatedItems"];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Criterion {
    All,
    Any,
    One,
}

/// Each type is a set of bits, so that `Number` contains `Integer`.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Type {
    #[default]
    Null = 1,
    Boolean = 2,
    Integer = 4,
    Number = 12,
    String = 16,
    Array = 32,
    Object = 64,
}

pub(super) const TYPES: [(&str, Type); 7] = [
    ("null", Type::Null),
    ("boolean", Type::Boolean),
    ("integer", Type::Integer),
    ("number", Type::Number),
    ("string", Type::String),
    ("array", Type::Array),
    ("object", Type::Object),
];

/// The keywords for one type. An absent subschema is `ANYTHING`.
#[derive(Default)]
pub(super) struct Typed {
    pub(super) of: Type,
    /// Without `type`, values of all other types fit too.
    pub(super) is_demanded: bool,
    pub(super) facets: Vec<Facet>,
    /// For the properties or items that have no schema of their own.
    pub(super) rest: Id,
    /// Even a `rest` of `true` leaves nothing for `UNEVALUATED`.
    pub(super) has_rest: bool,
    pub(super) prefix: Vec<Id>,
    pub(super) contains: Option<Id>,
    pub(super) properties: SortedMap<String, Property>,
    pub(super) patterns: SortedMap<String, Id>,
    pub(super) required: SortedSet<String>,
    pub(super) property_names: Id,
    pub(super) dependent_names: SortedMap<String, SortedSet<String>>,
    pub(super) dependent_schemas: SortedMap<String, Id>,
}

pub(super) struct Property {
    pub(super) schema: Id,
    pub(super) has_default: bool,
}

/// A keyword with a plain value, such as `maxLength` or `pattern`.
pub(super) struct Facet {
    pub(super) keyword: &'static str,
    pub(super) text: String,
    pub(super) number: Option<Decimal>,
    /// Draft 4 makes a bound exclusive with a flag beside it.
    pub(super) is_exclusive: bool,
}

impl Typed {
    pub(super) fn facet(&self, keyword: &str) -> Option<&Facet> {
        self.facets.iter().find(|facet| facet.keyword == keyword)
    }
}

impl Graph {
    pub(super) fn root(&self) -> Schema<'_> {
        Schema { nodes: &self.nodes, node: &self.nodes[ANYTHING] }.at(self.root)
    }
}

/// A node that is no alias, with its graph.
#[derive(Clone, Copy)]
pub(super) struct Schema<'a> {
    nodes: &'a [Node],
    pub(super) node: &'a Node,
}

impl<'a> Schema<'a> {
    pub(super) fn at(self, id: Id) -> Self {
        let id = if let Node::Alias(target) = self.nodes[id] { target } else { id };
        Schema { nodes: self.nodes, node: &self.nodes[id] }
    }

    pub(super) fn all_at(self, ids: &[Id]) -> Vec<Self> {
        ids.iter().map(|id| self.at(*id)).collect()
    }

    pub(super) fn is_anything(self) -> bool {
        matches!(self.node, Node::Anything)
    }

    pub(super) fn is_nothing(self) -> bool {
        matches!(self.node, Node::Nothing)
    }

    /// The schema without the keywords of `UNEVALUATED`.
    pub(super) fn evaluated(self) -> Self {
        if let Node::Unevaluated(inner, _) = self.node { self.at(*inner) } else { self }
    }

    /// The number of entries that a rule may have to read.
    pub(super) fn size(self) -> usize {
        match self.node {
            Node::Typed(it) => {
                let dependencies = it.dependent_names.len() + it.dependent_schemas.len();
                it.prefix.len() + it.properties.len() + it.patterns.len() + it.required.len() + dependencies
            }
            Node::Values { values, .. } => values.len(),
            Node::Combined(_, parts) => parts.len(),
            _ => 0,
        }
    }
}

/// Identifies a tree or a node for as long as it is borrowed.
pub(super) fn address<T>(value: &T) -> usize {
    std::ptr::from_ref(value).addr()
}
