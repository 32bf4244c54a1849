//! The attributes of a series. Invariant: they are encoded and ordered like a map from names to values.

use borsh::{BorshDeserialize, BorshSerialize, io};
use std::{
    borrow::Borrow,
    cmp::Ordering,
    collections::BTreeMap,
    fmt, iter,
    ops::{Deref, Index},
    slice,
    sync::{Arc, OnceLock},
};

/// An attribute's value. Numbers with a fraction, lists and maps are kept as their compact JSON text.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub enum AttributeValue {
    /// A string.
    Text(String),
    /// A boolean.
    Bool(bool),
    /// An integer.
    Integer(i64),
    /// Any other value, as compact JSON.
    Other(String),
}

impl AttributeValue {
    /// Returns whether both values are equal or have the same text, such as the number 429 and the string
    /// "429".
    #[must_use]
    pub fn has_same_text(&self, other: &Self) -> bool {
        self == other
            || (std::mem::discriminant(self) != std::mem::discriminant(other)
                && self.to_string() == other.to_string())
    }
}

impl fmt::Display for AttributeValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(text) | Self::Other(text) => f.write_str(text),
            Self::Bool(truth) => write!(f, "{truth}"),
            Self::Integer(number) => write!(f, "{number}"),
        }
    }
}

/// A series' attributes, sorted by their unique names.
///
/// A replica holds several copies of each of some 10,000 series keys, so clones share the data. They are
/// stored as a list, which takes a fifth of the memory of a map and has the same encoding and order.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, BorshSerialize)]
pub struct Attributes(Arc<SortedAttributes>);

type AttributeEntry = (String, AttributeValue);

/// The size of a borsh length prefix.
const LENGTH_BYTES: usize = 4;

/// The first byte of an encoded [`AttributeValue::Text`].
const TEXT_TAG: u8 = 0;

#[derive(Default)]
struct SortedAttributes {
    list: Box<[AttributeEntry]>,
    /// A map of the attributes, built lazily for callers that dereference them as a map.
    map: OnceLock<BTreeMap<String, AttributeValue>>,
    /// The encoding of `list`, if it is cached, and otherwise empty.
    encoded: Box<[u8]>,
}

/// Compares two encoded lists of attributes without decoding them. Returns `None` if it reaches the end of a
/// list or a value other than text before it finds a difference. The caller then compares the decoded lists.
fn compare_encoded(one: &[u8], other: &[u8]) -> Option<Ordering> {
    // Skip the number of attributes. Each attribute is a name, a tag byte and a value, and each text is
    // prefixed with its length.
    let one = one.get(LENGTH_BYTES..)?;
    let other = other.get(LENGTH_BYTES..)?;
    // Find the common prefix eight bytes at a time. A text that ends within it needs no comparison.
    // Ignoring the last few bytes can only make the prefix shorter, so that more texts are compared.
    let (one_words, _) = one.as_chunks::<8>();
    let (other_words, _) = other.as_chunks::<8>();
    let words = one_words.iter().zip(other_words);
    let equal_bytes = 8 * words.take_while(|(one, other)| one == other).count();
    let mut name_start = 0;
    loop {
        let name = text_at(one, name_start)?;
        let name_end = name_start + LENGTH_BYTES + name.len();
        if name_end > equal_bytes && name != text_at(other, name_start)? {
            return Some(name.cmp(text_at(other, name_start)?));
        }
        // Only text values can be compared in their encoded form.
        if one.get(name_end) != Some(&TEXT_TAG) || other.get(name_end) != Some(&TEXT_TAG) {
            return None;
        }
        let value_start = name_end + 1;
        let value = text_at(one, value_start)?;
        let value_end = value_start + LENGTH_BYTES + value.len();
        if value_end > equal_bytes && value != text_at(other, value_start)? {
            return Some(value.cmp(text_at(other, value_start)?));
        }
        name_start = value_end;
    }
}

fn text_at(bytes: &[u8], at: usize) -> Option<&[u8]> {
    let (length, rest) = bytes.get(at..)?.split_first_chunk()?;
    rest.get(..u32::from_le_bytes(*length) as usize)
}

/// Leaves out `encoded`, which only repeats the list.
impl fmt::Debug for SortedAttributes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { list, map, encoded: _ } = self;
        f.debug_struct("SortedAttributes").field("list", list).field("map", map).finish()
    }
}

impl BorshSerialize for SortedAttributes {
    fn serialize<W: io::Write>(&self, writer: &mut W) -> io::Result<()> {
        if self.encoded.is_empty() { self.list.serialize(writer) } else { writer.write_all(&self.encoded) }
    }
}

impl PartialEq for SortedAttributes {
    fn eq(&self, other: &Self) -> bool {
        if self.encoded.is_empty() || other.encoded.is_empty() {
            self.list == other.list
        } else {
            self.encoded == other.encoded
        }
    }
}

impl Eq for SortedAttributes {}

impl PartialOrd for SortedAttributes {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for SortedAttributes {
    fn cmp(&self, other: &Self) -> Ordering {
        if std::ptr::eq(self, other) {
            return Ordering::Equal;
        }
        compare_encoded(&self.encoded, &other.encoded).unwrap_or_else(|| self.list.cmp(&other.list))
    }
}

impl Deref for Attributes {
    type Target = BTreeMap<String, AttributeValue>;

    fn deref(&self) -> &Self::Target {
        self.0.map.get_or_init(|| self.0.list.iter().cloned().collect())
    }
}

impl Attributes {
    fn from_map(map: BTreeMap<String, AttributeValue>) -> Self {
        Self::from_sorted(map.into_iter().collect())
    }

    fn from_sorted(list: Vec<AttributeEntry>) -> Self {
        Self(Arc::new(SortedAttributes { list: list.into(), ..SortedAttributes::default() }))
    }

    /// Caches the encoding, unless the attributes are shared already. Reports compare and encode them in every window,
    /// and one buffer causes far fewer cache misses than two strings per attribute.
    #[doc(hidden)]
    pub fn cache_encoding(&mut self) {
        if let Some(own) = Arc::get_mut(&mut self.0) {
            own.encoded =
                borsh::to_vec(&own.list).expect("writing to memory does not fail").as_slice().into();
        }
    }

    /// Creates an empty set of attributes.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Inserts or replaces an attribute, and returns its previous value.
    pub fn insert(&mut self, name: String, value: AttributeValue) -> Option<AttributeValue> {
        let before = self.get(&name).cloned();
        *self = self.0.list.iter().cloned().chain([(name, value)]).collect();
        before
    }

    /// Returns the value of the attribute with this name.
    #[must_use]
    pub fn get<Name: Borrow<str> + ?Sized>(&self, name: &Name) -> Option<&AttributeValue> {
        let index = self.0.list.binary_search_by(|(other, _)| other.as_str().cmp(name.borrow())).ok()?;
        let (_, value) = &self.0.list[index];
        Some(value)
    }

    /// Returns whether an attribute with this name exists.
    #[must_use]
    pub fn contains_key(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    /// Iterates over the names and values, sorted by name.
    pub fn iter(&self) -> <&Self as IntoIterator>::IntoIter {
        self.into_iter()
    }

    /// Iterates over the attribute names, in sorted order.
    pub fn keys(&self) -> impl Iterator<Item = &String> + Clone {
        self.0.list.iter().map(|(name, _)| name)
    }

    /// Iterates over the attribute values, sorted by name.
    pub fn values(&self) -> impl Iterator<Item = &AttributeValue> + Clone {
        self.0.list.iter().map(|(_, value)| value)
    }

    /// Returns the number of attributes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.list.len()
    }

    /// Returns whether there are no attributes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.list.is_empty()
    }
}

/// Panics if the attribute does not exist, like indexing a map.
impl Index<&str> for Attributes {
    type Output = AttributeValue;

    fn index(&self, name: &str) -> &AttributeValue {
        self.get(name).expect("no attribute with this name")
    }
}

/// Accepts the same bytes as a map, so the names must be sorted and unique.
impl BorshDeserialize for Attributes {
    fn deserialize_reader<R: io::Read>(reader: &mut R) -> io::Result<Self> {
        let list = Vec::<AttributeEntry>::deserialize_reader(reader)?;
        if !list.is_sorted_by(|(name, _), (next, _)| name < next) {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "attribute names must be sorted and unique",
            ));
        }
        Ok(Self::from_sorted(list))
    }
}

impl FromIterator<(String, AttributeValue)> for Attributes {
    fn from_iter<I: IntoIterator<Item = (String, AttributeValue)>>(attributes: I) -> Self {
        Self::from_map(BTreeMap::from_iter(attributes))
    }
}

impl<const COUNT: usize> From<[(String, AttributeValue); COUNT]> for Attributes {
    fn from(attributes: [(String, AttributeValue); COUNT]) -> Self {
        attributes.into_iter().collect()
    }
}

impl<'a> IntoIterator for &'a Attributes {
    type Item = (&'a String, &'a AttributeValue);
    type IntoIter =
        iter::Map<slice::Iter<'a, AttributeEntry>, fn(&AttributeEntry) -> (&String, &AttributeValue)>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.list.iter().map(|(name, value)| (name, value))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{Strategy, any, prop, prop_oneof, proptest};
    use std::collections::BTreeMap;

    use super::{AttributeValue, Attributes};

    fn maps() -> impl Strategy<Value = BTreeMap<String, AttributeValue>> {
        let value = prop_oneof![
            "a|b|aa".prop_map(AttributeValue::Text),
            (-1..1_i64).prop_map(AttributeValue::Integer)
        ];
        prop::collection::btree_map("a|b|aa|c", value, 0..4)
    }

    proptest! {
        #[test]
        fn a_cached_encoding_changes_neither_bytes_nor_order(one in maps(), changes in maps(), both in any::<bool>()) {
            let other = BTreeMap::from_iter(one.clone().into_iter().chain(changes));
            let [mut first, mut second] = [one.clone(), other.clone()].map(Attributes::from_map);
            first.cache_encoding();
            if both {
                second.cache_encoding();
            }
            assert_eq!(borsh::to_vec(&first).unwrap(), borsh::to_vec(&one).unwrap());
            assert_eq!(first.cmp(&second), one.cmp(&other));
            assert_eq!(second.cmp(&first), other.cmp(&one));
            assert_eq!(first == second, one == other);
        }
    }
}
