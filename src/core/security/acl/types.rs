//! What ACLs are made of, with the codes and names of Apache Kafka's protocol.

/// Declares an enum, its codes and its names from one table, so that they can't differ.
macro_rules! acl_codes {
    ($(#[$about:meta])* $name:ident { $($(#[$doc:meta])* $kind:ident = $code:literal, $text:literal;)* }) => {
        $(#[$about])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[repr(i8)]
        pub enum $name {
            $($(#[$doc])* $kind = $code,)*
        }

        impl $name {
            /// The one with this code. `None` for the codes that only filters may use, and for unknown ones.
            #[must_use]
            pub const fn from_code(code: i8) -> Option<Self> {
                match code { $($code => Some($name::$kind),)* _ => None }
            }

            #[must_use]
            pub const fn code(self) -> i8 {
                self as i8
            }

            /// Apache Kafka's name, for messages and logs.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $($name::$kind => $text,)* }
            }
        }
    };
}

acl_codes! {
    /// The type of a resource.
    ResourceType {
        Topic = 2, "TOPIC";
        Group = 3, "GROUP";
        /// Its only resource is `kafka-cluster`.
        Cluster = 4, "CLUSTER";
        TransactionalId = 5, "TRANSACTIONAL_ID";
        DelegationToken = 6, "DELEGATION_TOKEN";
        User = 7, "USER";
    }
}

acl_codes! {
    /// How an ACL names its resources (KIP-290).
    PatternType {
        /// One resource, or all of the type with the name `*`.
        Literal = 3, "LITERAL";
        /// All resources whose names begin with the ACL's.
        Prefixed = 4, "PREFIXED";
    }
}

acl_codes! {
    /// What a client does with a resource.
    AclOperation {
        /// Only in ACLs: every operation.
        All = 2, "ALL";
        Read = 3, "READ";
        Write = 4, "WRITE";
        Create = 5, "CREATE";
        Delete = 6, "DELETE";
        Alter = 7, "ALTER";
        Describe = 8, "DESCRIBE";
        ClusterAction = 9, "CLUSTER_ACTION";
        DescribeConfigs = 10, "DESCRIBE_CONFIGS";
        AlterConfigs = 11, "ALTER_CONFIGS";
        IdempotentWrite = 12, "IDEMPOTENT_WRITE";
        CreateTokens = 13, "CREATE_TOKENS";
        DescribeTokens = 14, "DESCRIBE_TOKENS";
        TwoPhaseCommit = 15, "TWO_PHASE_COMMIT";
    }
}

acl_codes! {
    /// What an ACL says about an operation.
    Permission {
        Deny = 2, "DENY";
        Allow = 3, "ALLOW";
    }
}

impl AclOperation {
    /// Whether the permission for this operation is also one for another. It isn't so for a denial.
    pub(super) fn implies(self, other: AclOperation) -> bool {
        match other {
            AclOperation::Describe => {
                matches!(
                    self,
                    AclOperation::Read | AclOperation::Write | AclOperation::Delete | AclOperation::Alter
                )
            }
            AclOperation::DescribeConfigs => self == AclOperation::AlterConfigs,
            _ => false,
        }
    }
}
