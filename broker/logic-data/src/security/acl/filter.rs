//! Selects rules, to list or to delete them.

use super::{ANY, Acl, Operation, PatternType, Permission, ResourceType};

/// Which rules the name in a filter selects.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PatternFilter {
    /// The rules with this name.
    #[default]
    Any,
    /// The rules that apply to the resource with this name, including wildcards and prefixes.
    Match,
    /// The rules with this name and type of pattern.
    Only(PatternType),
}

const MATCH: i8 = 2;

impl PatternFilter {
    pub fn from_wire(code: i8) -> Option<PatternFilter> {
        match code {
            ANY => Some(PatternFilter::Any),
            MATCH => Some(PatternFilter::Match),
            code => PatternType::from_wire(code).map(PatternFilter::Only),
        }
    }

    pub fn code(self) -> i8 {
        match self {
            PatternFilter::Any => ANY,
            PatternFilter::Match => MATCH,
            PatternFilter::Only(pattern) => pattern as i8,
        }
    }
}

/// `None` accepts every value. All others must be equal: `User:*` selects only the rules for `User:*`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    pub resource_type: Option<ResourceType>,
    pub name: Option<String>,
    pub pattern: PatternFilter,
    pub principal: Option<String>,
    pub host: Option<String>,
    pub operation: Option<Operation>,
    pub permission: Option<Permission>,
}

impl Filter {
    pub fn matches(&self, acl: &Acl) -> bool {
        fn accepts<T: PartialEq>(wanted: Option<T>, value: T) -> bool {
            wanted.is_none_or(|wanted| wanted == value)
        }
        let name = self.name.as_ref();
        let has_name = match self.pattern {
            PatternFilter::Any => accepts(name, &acl.name),
            PatternFilter::Match => name.is_none_or(|name| acl.covers_name(name)),
            PatternFilter::Only(pattern) => pattern == acl.pattern_type && accepts(name, &acl.name),
        };
        has_name
            && accepts(self.resource_type, acl.resource_type)
            && accepts(self.principal.as_ref(), &acl.principal)
            && accepts(self.host.as_ref(), &acl.host)
            && accepts(self.operation, acl.operation)
            && accepts(self.permission, acl.permission)
    }
}
