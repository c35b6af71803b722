//! What each kind of fault would break, and what to change. `{}` stands for a keyword, a property's name or a value.

pub(super) struct Advice {
    pub(super) cause: &'static str,
    /// The remedy if the new schema is the reader's.
    pub(super) reader: &'static str,
    /// The remedy if the new schema is the writer's.
    pub(super) writer: &'static str,
}

pub(super) const ADDED_TO_OPEN: Advice = Advice {
    cause: "The writer's object is open, because it lacks `\"additionalProperties\": false`. So its records may already hold \
            `{}` with a value of any type, which the reader would refuse.",
    reader: "If producers send only the properties that they declare, set the subject's `compatibilityPolicy` to LENIENT, \
             which allows new optional properties. Or declare `{}` with an empty schema. An object that is closed from \
             its first version can always gain optional properties at the level BACKWARD.",
    writer: "Keep `{}` in `properties`; producers may leave it out if it is optional. Or, if they send only the properties \
             that they declare, set the subject's `compatibilityPolicy` to LENIENT.",
};
pub(super) const REQUIRED_IN_OPEN: Advice = Advice {
    cause: "The reader requires `{}`. The writer's object is open and doesn't declare it, so its records may lack it or \
            hold a value of any type.",
    reader: "Take `{}` out of `required` or give it a `default`, and set the subject's `compatibilityPolicy` to LENIENT.",
    writer: "Keep `{}` in `properties` and in `required`.",
};
pub(super) const REMOVED_FROM_CLOSED: Advice = Advice {
    cause: "The reader's object is closed by `\"additionalProperties\": false` and lacks `{}`, so it refuses records that have it.",
    reader: "Keep `{}` as an optional property, or remove `\"additionalProperties\": false`.",
    writer: "Leave `{}` out. Or use the level BACKWARD, and upgrade the consumers before the producers.",
};
pub(super) const CLOSED: Advice = Advice {
    cause: "The writer allows properties that it doesn't declare, and the reader refuses them.",
    reader: "Remove `\"additionalProperties\": false`. Or, if producers send only the properties that they declare, set the \
             subject's `compatibilityPolicy` to LENIENT.",
    writer: "Keep `\"additionalProperties\": false`.",
};
pub(super) const NOT_COVERED: Advice = Advice {
    cause: "`additionalProperties` or `patternProperties` applies to `{}`, and the writer allows values there that the reader refuses.",
    reader: "Declare `{}` with the writer's type, and let no stricter pattern match its name.",
    writer: "Declare `{}` with the reader's type.",
};
pub(super) const PATTERN_PROPERTY: Advice = Advice {
    cause: "The reader may refuse the writer's properties whose names match `{}`.",
    reader: "Give the names that match `{}` the schema that they had, or a wider one.",
    writer: "Give the names that match `{}` the schema that they had, or a narrower one.",
};
pub(super) const REQUIRED: Advice = Advice {
    cause: "The reader requires `{}`, which the writer's records may lack.",
    reader: "Take `{}` out of `required`.",
    writer: "Keep `{}` in `required`.",
};
pub(super) const REQUIRED_WITH_DEFAULT: Advice = Advice {
    cause: "The reader requires `{}`, which the writer's records may lack. Most validators don't fill in its default.",
    ..REQUIRED
};
pub(super) const DEPENDENCY: Advice = Advice {
    cause: "The reader demands more than the writer of an object that has `{}`.",
    reader: "Remove what was added to the dependencies of `{}`.",
    writer: "Keep the dependencies of `{}`.",
};
pub(super) const ITEM_ADDED: Advice = Advice {
    cause: "The writer's array is open, so it may hold a value of any type at this position.",
    reader: "Remove the item from the tuple, or declare it with an empty schema.",
    writer: "Keep the item in the tuple, or close the tuple with `additionalItems` (in draft 2020-12, `items`) set to false.",
};
pub(super) const ITEM_REMOVED: Advice = Advice {
    cause: "The reader's tuple is closed and ends before this position.",
    reader: "Keep the item in the tuple, or allow further items.",
    writer: "Remove the item from the tuple.",
};
pub(super) const LEFT_OVER: Advice = Advice {
    cause: "The writer allows properties or items that the reader leaves to `{}`, which may refuse them.",
    reader: "Declare all that the old schema declares, and make `{}` no stricter than it was.",
    writer: "Declare only what the old schema declares, and keep `{}`.",
};
pub(super) const TYPE: Advice = Advice {
    cause: "The reader's type doesn't include the writer's.",
    reader: "Keep the old type, or allow both with `anyOf`. Or put the new type into a property with a new name.",
    writer: "Keep the old type, and put the new type into a property with a new name.",
};
pub(super) const UNTYPED: Advice = Advice {
    cause: "The writer has no `type`, so it also allows values of all other types, which the reader refuses.",
    reader: "Leave `type` out.",
    writer: "Keep `type`.",
};
pub(super) const VALUE: Advice = Advice {
    cause: "The writer allows the value {}, and the reader doesn't.",
    reader: "Keep {} among the allowed values.",
    writer: "Leave {} out. Or use the level BACKWARD, and upgrade the consumers before the producers.",
};
pub(super) const CONST_AND_ENUM: Advice = Advice {
    cause: "`const` and `enum` count as different types.",
    reader: "Keep the old keyword as one branch of an `anyOf`, and put new values into another.",
    writer: "Keep the old keyword. An `enum` may have a single value.",
};
pub(super) const KEYWORD: Advice = Advice {
    cause: "The reader's `{}` is new or stricter, so it may refuse values that the writer allows.",
    reader: "Remove `{}`, or make it no stricter than it was.",
    writer: "Keep `{}`, at least as strict as it was.",
};
pub(super) const KEYWORD_CHANGED: Advice = Advice {
    cause: "The reader has another `{}` than the writer, so it may refuse values that the writer allows.",
    reader: "Keep `{}` as it was, or remove it.",
    writer: "Keep `{}` as it was.",
};
pub(super) const BRANCH: Advice = Advice {
    cause: "The reader has no branch of its own for this one of the writer's.",
    reader: "Keep the old branch, and add new ones beside it.",
    writer: "Remove the branch. Or use the level BACKWARD, and upgrade the consumers before the producers.",
};
pub(super) const CONDITION: Advice = Advice {
    cause: "The reader has this condition, and the writer has no counterpart for it.",
    reader: "Remove the condition, or keep the old schema beside the new one in an `anyOf`.",
    writer: "Keep the condition.",
};
pub(super) const ANY_TO_ONE: Advice = Advice {
    cause: "`oneOf` refuses a value that fits two branches, while the writer's `anyOf` or list of types allows it.",
    reader: "Write `anyOf` instead of `oneOf`.",
    writer: "Keep `oneOf`.",
};
pub(super) const OVERLAP: Advice = Advice {
    cause: "A value of the writer's may fit two branches of the reader's `oneOf`, which then refuses it.",
    reader: "Write `anyOf`, or tell the branches apart by their types or by a required property with a `const`.",
    writer: "Keep the branches of the old `oneOf` as they were.",
};
pub(super) const TOO_COMPLEX: Advice = Advice {
    cause: "The schemas have too many pairs of subschemas to compare.",
    reader: SIMPLIFY,
    writer: SIMPLIFY,
};
const SIMPLIFY: &str = "Change fewer branches of `oneOf` and `anyOf` at once, split the schema, or set the subject's level to NONE.";
