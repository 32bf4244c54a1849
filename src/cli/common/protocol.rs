//! The parser for `--protocol`, which also lists all protocol names in the help.

use clap::builder::{PossibleValuesParser, TypedValueParser};

use quorate_types::Protocol;

pub(crate) fn protocol_name_parser() -> impl TypedValueParser<Value = Protocol> {
    PossibleValuesParser::new(Protocol::ALL.map(Protocol::name))
        .try_map(|name| Protocol::from_name(&name).ok_or("unknown protocol"))
}
