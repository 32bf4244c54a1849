//! Determines the effect of a run's SQL on each table, using `sqlparser`.
//!
//! The analysis has no schema, and only recognizes transactions that the SQL text starts. Invariant: no SQL
//! text leaves this module, not even in an error, because the parser's errors quote it.

mod conditions;
mod tokens;

use borsh::{BorshDeserialize, BorshSerialize};
use sqlparser::{
    ast::{
        AssignmentTarget, CopySource, Delete, FromTable, Insert, LockTableMode, Merge, MergeAction,
        ObjectName, OnConflict, OnConflictAction, OnInsert, Query, SetExpr, Statement, TableObject, Update,
    },
    dialect::{Dialect, GenericDialect, dialect_from_str},
    keywords::Keyword,
    parser::Parser,
    tokenizer::{Token, Tokenizer},
};
use std::collections::BTreeSet;

use self::{
    conditions::{
        hash_table_name, inserted_rows, matching_rows, partition_rows, queried_table_and_rows, selected_rows,
    },
    tokens::keyword,
};
use crate::{
    RulesVersion,
    rows::{NameHash, RowSet},
};

/// The maximum size of SQL that is parsed. Its tokens take about 100 times as much memory.
const MAX_SQL_BYTES: usize = 256 * 1024;

/// The maximum number of tables in one run's SQL.
const MAX_TABLES: usize = 256;

/// The parser's recursion limit. It is low because subqueries are removed first and the parser backtracks at
/// some levels.
const MAX_RECURSION: usize = 16;

/// How a run changes a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub(crate) enum WriteKind {
    /// The run writes the table, but nothing shows how.
    Unknown,
    /// Rows are added.
    Append,
    /// Rows are changed in place.
    Change,
    /// Rows are removed.
    Delete,
    /// Rows are removed and others added.
    Replace,
}

/// The reads and writes of one run on one table.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub(crate) struct TableEffect {
    /// The rows of the table that the run read before its last write to it. If the run does not write the
    /// table, these are all the rows that it read. An in-place change such as `SET n = n + 1` is not a read.
    pub(crate) read: Option<RowSet>,
    pub(crate) write: Option<(WriteKind, RowSet)>,
    /// Whether other runs may see an intermediate state between two writes.
    pub(crate) is_stepwise: bool,
    /// Whether all accesses happen in one transaction that the SQL text starts.
    pub(crate) is_atomic: bool,
    /// Whether the run's transaction locks out other writers from its first access to the table onwards.
    pub(crate) is_locked: bool,
}

impl TableEffect {
    /// Adds a later write, and combines it with the earlier ones into one kind of write and one set of rows.
    pub(crate) fn add_write(&mut self, how: WriteKind, rows: RowSet) {
        use WriteKind::{Append, Change, Delete, Replace, Unknown};
        let Some((earlier, before)) = self.write.take() else {
            self.write = Some((how, rows));
            return;
        };
        // Between two appends, a reader sees only complete rows. Any other pair exposes an intermediate
        // state.
        self.is_stepwise |= (earlier, how) != (Append, Append);
        self.write = Some(match (earlier, how) {
            (Unknown, _) | (_, Unknown) => (Unknown, RowSet::default()),
            (Delete | Replace, Append | Change) => (Replace, before.with_reinserted_rows(rows)),
            (Append, Delete) => (Replace, before.union(rows)),
            // These kinds are ordered from the least to the most destructive.
            (Append | Change | Delete | Replace, _) => (earlier.max(how), before.union(rows)),
        });
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub(crate) struct SqlEffects {
    /// Whether every statement was parsed and analyzed.
    pub(crate) is_fully_parsed: bool,
    /// The effect on each table, keyed by the hashed parts of its name.
    tables: Vec<(Vec<NameHash>, TableEffect)>,
}

impl SqlEffects {
    /// Returns the effects of SQL that touches no table.
    pub(crate) const fn empty() -> Self {
        Self { is_fully_parsed: true, tables: Vec::new() }
    }

    /// Parses SQL and returns its effects on tables. Uses the generic dialect if the named dialect is unknown
    /// or cannot parse the SQL. `datasets` lists the run's data sets, and is used to decide whether names
    /// such as `orders` and `staging.orders` are the same table. Each parse attempt subtracts the SQL's
    /// length from `bytes_left`.
    pub(crate) fn parse_sql(sql: &str, dialect: &str, datasets: &[&str], bytes_left: &mut usize) -> Self {
        if sql.len() > MAX_SQL_BYTES || *bytes_left == 0 {
            return Self::default(); // The default is marked as not fully parsed.
        }
        let datasets: BTreeSet<Vec<NameHash>> =
            datasets.iter().map(|name| tokens::hash_name_parts(name).collect()).collect();
        let mut read_as = |dialect: &dyn Dialect| {
            *bytes_left = bytes_left.saturating_sub(sql.len());
            Self::parse_with_dialect(sql, dialect, &datasets)
        };
        let own = dialect_from_str(dialect).and_then(|dialect| read_as(&*dialect));
        own.or_else(|| read_as(&GenericDialect)).unwrap_or_default()
    }

    /// Before rules 4, makes the comparisons that could not be evaluated match all rows.
    pub(crate) fn under_rules(mut self, version: RulesVersion) -> Self {
        if version < RulesVersion::Four {
            for (_, effect) in &mut self.tables {
                let written = effect.write.as_mut().map(|(_, rows)| rows);
                effect.read.iter_mut().chain(written).for_each(RowSet::remove_unread_marker);
            }
        }
        self
    }

    /// Analyzes the statements in order. Returns `None` if any of them cannot be parsed or analyzed.
    fn parse_with_dialect(
        sql: &str,
        dialect: &dyn Dialect,
        datasets: &BTreeSet<Vec<NameHash>>,
    ) -> Option<Self> {
        let tokens = tokens::normalize_tokens(Tokenizer::new(dialect, sql).tokenize().ok()?);
        // A table name is ambiguous if several of the run's data sets end with it.
        let mut table_names = BTreeSet::new();
        let mut ambiguous_names = BTreeSet::new();
        for table in datasets.iter().filter_map(|name| name.last().copied()) {
            let is_new = table_names.insert(table);
            if !is_new {
                ambiguous_names.insert(table);
            }
        }
        let mut analyzer = StatementAnalyzer { ambiguous_names, ..StatementAnalyzer::default() };
        for statement in tokens.split(|token| *token == Token::SemiColon).filter(|tokens| !tokens.is_empty())
        {
            analyzer.analyze_statement(statement, dialect)?;
        }
        Some(Self {
            is_fully_parsed: true,
            tables: analyzer.tables.into_iter().map(TableState::finish).collect(),
        })
    }

    /// Returns the combined effect of running these scripts in sequence. No transaction spans two scripts.
    pub(crate) fn join<'a>(scripts: impl Iterator<Item = &'a Self>) -> Self {
        let mut tables: Vec<TableState> = Vec::new();
        for script in scripts {
            // If any script is unparsed, or there are too many tables, the whole counts as unparsed.
            if !script.is_fully_parsed || tables.len() > MAX_TABLES {
                return Self::default();
            }
            for (name, effect) in &script.tables {
                match tables.iter_mut().find(|table| may_be_same_table(&table.name, name)) {
                    Some(table) => table.add_later_script(effect),
                    None => tables.push(TableState {
                        name: name.clone(),
                        effect: effect.clone(),
                        read: effect.read.clone(),
                        transaction: None,
                    }),
                }
            }
        }
        Self { is_fully_parsed: true, tables: tables.into_iter().map(TableState::finish).collect() }
    }

    /// Returns the effect on the table with this fully qualified name. The SQL may omit leading qualifiers.
    pub(crate) fn effect_on_table(&self, name: &str) -> Option<&TableEffect> {
        let name: Vec<NameHash> = tokens::hash_name_parts(name).collect();
        self.tables
            .iter()
            .filter(|(own, _)| may_be_same_table(own, &name))
            .max_by_key(|(own, _)| own.len())
            .map(|(_, effect)| effect)
    }

    pub(crate) fn has_writes(&self) -> bool {
        self.tables.iter().any(|(_, effect)| effect.write.is_some())
    }
}

fn may_be_same_table(one: &[NameHash], other: &[NameHash]) -> bool {
    one.ends_with(other) || other.ends_with(one)
}

#[derive(Default)]
struct StatementAnalyzer {
    tables: Vec<TableState>,
    /// The unqualified table names that several of the run's data sets share.
    ambiguous_names: BTreeSet<NameHash>,
    /// The sequence number of the open transaction, if there is one.
    transaction: Option<usize>,
    transactions: usize,
    /// Whether the open transaction is serializable or holds an advisory lock.
    is_serial: bool,
    /// The hash of the current statement's condition, unless it has parameters.
    condition: Option<NameHash>,
}

/// What the statements so far have done to one table.
struct TableState {
    name: Vec<NameHash>,
    effect: TableEffect,
    read: Option<RowSet>,
    /// The transaction in which the table was first accessed.
    transaction: Option<usize>,
}

impl TableState {
    /// Adds the effect of a later script on this table. No transaction spans the two scripts.
    fn add_later_script(&mut self, effect: &TableEffect) {
        // `self.read` collects the rows that any script has read so far.
        if let Some(rows) = effect.read.clone() {
            self.read = Some(match self.read.take() {
                Some(earlier) => earlier.union(rows),
                None => rows,
            });
        }
        if let Some((how, rows)) = effect.write.clone() {
            // The effect lists only the reads that precede the last write.
            self.effect.read.clone_from(&self.read);
            self.effect.is_atomic = false;
            self.effect.is_stepwise |= effect.is_stepwise;
            self.effect.add_write(how, rows);
        }
    }

    /// Returns the table's name and final effect.
    fn finish(mut self) -> (Vec<NameHash>, TableEffect) {
        // Each write has already recorded the reads before it.
        if self.effect.write.is_none() {
            self.effect.read = self.read;
        }
        // A lock lasts only as long as its transaction.
        self.effect.is_locked &= self.effect.is_atomic;
        (self.name, self.effect)
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the parser's enums have hundreds of variants")]
impl StatementAnalyzer {
    /// Records the reads, writes and locks of one statement. Returns `None` if it cannot be analyzed.
    fn analyze_statement(&mut self, tokens: &[Token], dialect: &dyn Dialect) -> Option<()> {
        use Keyword as K;
        let first = keyword(tokens.first()?);
        // These statements change no rows, and their options differ between databases.
        if [K::ANALYZE, K::VACUUM, K::GRANT, K::REVOKE, K::COMMENT, K::USE].contains(&first) {
            return Some(());
        }
        let mut parser = Parser::new(dialect)
            .with_recursion_limit(MAX_RECURSION)
            .with_tokens(tokens::simplify_for_parser(tokens)?);
        let statement = parser.parse_statement().ok()?;
        if parser.peek_token_ref().token != Token::EOF {
            return None; // The parser understood only the start of the statement.
        }

        // The hash identifies the `WHERE` clause, in case it has comparisons that cannot be evaluated.
        self.condition = tokens::hash_condition(tokens);
        // A serializable transaction or an advisory lock protects the accesses that follow, like a table lock.
        self.is_serial |= tokens.iter().any(|token| {
            matches!(token, Token::Word(word)
                if word.keyword == K::SERIALIZABLE || word.value.eq_ignore_ascii_case("pg_advisory_xact_lock"))
        });
        self.record_reads(&statement, tokens)?;
        self.record_writes(&statement)
    }

    /// Records a read of each table in the `FROM` clauses of a statement, which was parsed from `tokens`.
    /// Returns `None` if a read cannot be recorded.
    fn record_reads(&mut self, statement: &Statement, tokens: &[Token]) -> Option<()> {
        use Keyword as K;
        let is_for_update =
            tokens.windows(2).any(|pair| keyword(&pair[0]) == K::FOR && keyword(&pair[1]) == K::UPDATE);
        let query = match statement {
            Statement::Query(query) => Some(query),
            Statement::Insert(insert) => insert.source.as_ref(),
            Statement::CreateTable(create) => create.query.as_ref(),
            _ => None,
        };
        // The query's condition narrows only the first reference to its table. Any other reads all rows.
        let mut narrowed = query.and_then(|query| queried_table_and_rows(query));
        for name in tokens::from_clause_names(tokens) {
            let rows = match narrowed.take_if(|(queried_table, _)| *queried_table == name) {
                Some((_, matching_rows)) => matching_rows,
                None => RowSet::default(),
            };
            self.record_table_read(name, rows, is_for_update)?;
        }
        Some(())
    }

    /// Records a statement's writes, table locks and transaction boundaries. Returns `None` if its effect
    /// cannot be determined.
    fn record_writes(&mut self, statement: &Statement) -> Option<()> {
        match statement {
            Statement::Query(query) => self.record_query_writes(query)?,
            Statement::Insert(insert) => self.record_insert(insert)?,
            Statement::Update(update) => self.record_update(update)?,
            Statement::Delete(delete) => self.record_delete(delete)?,
            Statement::Merge(merge) => self.record_merge(merge)?,
            Statement::Truncate(truncate) => {
                for table in &truncate.table_names {
                    let locks = true; // `TRUNCATE` takes an exclusive lock.
                    self.table_state_mut(hash_table_name(&table.name), locks)?;
                    let rows = partition_rows(truncate.partitions.as_ref());
                    self.record_table_write(WriteKind::Delete, hash_table_name(&table.name), rows)?;
                }
            }
            Statement::Drop { names, .. } => {
                for name in names {
                    self.record_write_of_all_rows(WriteKind::Delete, name)?;
                }
            }
            // A temporary table is private, and `IF NOT EXISTS` leaves an existing table as it is.
            Statement::CreateTable(create) if !create.temporary && !create.if_not_exists => {
                self.record_write_of_all_rows(WriteKind::Replace, &create.name)?;
            }
            Statement::Copy { source: CopySource::Table { table_name: into, .. }, to: false, .. }
            | Statement::CopyIntoSnowflake { into, .. } => {
                self.record_write_of_all_rows(WriteKind::Append, into)?;
            }
            Statement::AlterTable(alter) => self.record_write_of_all_rows(WriteKind::Unknown, &alter.name)?,
            Statement::Lock(lock) => {
                use LockTableMode::{AccessExclusive, Exclusive, ShareRowExclusive};
                // Without a mode, `LOCK TABLE` takes the strongest lock.
                let excludes_writers =
                    matches!(lock.lock_mode, None | Some(ShareRowExclusive | Exclusive | AccessExclusive));
                for table in &lock.tables {
                    self.table_state_mut(hash_table_name(&table.name), excludes_writers)?;
                }
            }
            Statement::StartTransaction { statements, .. } if statements.is_empty() => {
                self.transactions += 1;
                self.transaction = Some(self.transactions);
            }
            Statement::Commit { .. } | Statement::Rollback { .. } => {
                self.transaction = None;
                self.is_serial = false;
            }
            // These statements run code that is not visible in the SQL text.
            Statement::Call(_)
            | Statement::Execute { .. }
            | Statement::StartTransaction { .. }
            | Statement::If(_)
            | Statement::While(_) => return None,
            _ => {}
        }
        Some(())
    }

    fn record_delete(&mut self, delete: &Delete) -> Option<()> {
        let (FromTable::WithFromKeyword(from) | FromTable::WithoutKeyword(from)) = &delete.from;
        let has_other_tables = from.len() > 1 || delete.using.is_some();
        let (name, rows) = selected_rows(from.first()?, has_other_tables, delete.selection.as_ref())?;
        self.record_table_write(WriteKind::Delete, name, rows)
    }

    /// Records a `MERGE` as a change of its matching rows. One that may insert also counts as a read, because
    /// two concurrent merges may both find that a row is missing.
    fn record_merge(&mut self, merge: &Merge) -> Option<()> {
        let has_other_tables = true; // The source of the merge.
        let (name, rows) = matching_rows(&merge.table, has_other_tables, Some(&merge.on))?;
        if merge.clauses.iter().any(|clause| matches!(clause.action, MergeAction::Insert(_))) {
            let locks = false;
            self.record_table_read(name.clone(), rows.clone(), locks)?;
        }
        self.record_table_write(WriteKind::Change, name, rows)
    }

    /// Records the writes in a query. A `WITH` clause may precede a write, and may contain writes itself.
    fn record_query_writes(&mut self, query: &Query) -> Option<()> {
        if let Some(with) = &query.with {
            for table in &with.cte_tables {
                self.record_query_writes(&table.query)?;
            }
        }
        match &*query.body {
            SetExpr::Insert(inner)
            | SetExpr::Update(inner)
            | SetExpr::Delete(inner)
            | SetExpr::Merge(inner) => self.record_writes(inner),
            _ => Some(()),
        }
    }

    /// Records an `UPDATE` as an in-place change of the rows that its condition selects.
    fn record_update(&mut self, update: &Update) -> Option<()> {
        let (name, rows) = selected_rows(&update.table, update.from.is_some(), update.selection.as_ref())?;
        let columns = update.assignments.iter().flat_map(|assignment| match &assignment.target {
            AssignmentTarget::ColumnName(column) => std::slice::from_ref(column),
            AssignmentTarget::Tuple(columns) => columns,
        });
        let columns = columns.filter_map(|column| hash_table_name(column).pop());
        // The update may set an assigned column to any value, so the condition no longer limits that column.
        let rows = columns.fold(rows, RowSet::without_column);
        self.record_table_write(WriteKind::Change, name, rows)
    }

    /// Records an `INSERT` as a replacement (`OVERWRITE`), an append, or an in-place change (an upsert).
    fn record_insert(&mut self, insert: &Insert) -> Option<()> {
        let TableObject::TableName(name) = &insert.table else { return None };
        let rows = partition_rows(insert.partitioned.as_ref());
        let only_adds = matches!(
            insert.on,
            None | Some(OnInsert::OnConflict(OnConflict { action: OnConflictAction::DoNothing, .. }))
        );
        if insert.overwrite {
            self.record_table_write(WriteKind::Replace, hash_table_name(name), rows)
        } else if only_adds && !insert.replace_into {
            self.record_table_write(
                WriteKind::Append,
                hash_table_name(name),
                rows.intersection(inserted_rows(insert)),
            )
        } else {
            // The updated row may differ from the inserted one in every column except its key.
            self.record_table_write(WriteKind::Change, hash_table_name(name), rows)
        }
    }

    fn record_table_read(&mut self, name: Vec<NameHash>, rows: RowSet, locks: bool) -> Option<()> {
        let rows = rows.with_condition(self.condition);
        let table = self.table_state_mut(name, locks)?;
        table.read = table.read.take().into_iter().chain([rows]).reduce(RowSet::union);
        Some(())
    }

    fn record_write_of_all_rows(&mut self, how: WriteKind, table: &ObjectName) -> Option<()> {
        self.record_table_write(how, hash_table_name(table), RowSet::default())
    }

    /// Records a write of `rows` to the table `name`. The table's effect then also includes the reads so far,
    /// because this write may depend on them. It is atomic only if this write is in the same transaction as
    /// the first access to the table.
    fn record_table_write(&mut self, how: WriteKind, name: Vec<NameHash>, rows: RowSet) -> Option<()> {
        let rows = rows.with_condition(self.condition);
        let transaction = self.transaction;
        let table = self.table_state_mut(name, false)?;
        table.effect.read.clone_from(&table.read);
        table.effect.is_atomic = transaction.is_some() && transaction == table.transaction;
        table.effect.add_write(how, rows);
        Some(())
    }

    /// Returns the analysis state of the named table, creating it if needed. `locks` is whether this access
    /// locks the table. It only has an effect on the table's first access.
    /// Returns `None` if there are too many tables.
    fn table_state_mut(&mut self, name: Vec<NameHash>, locks: bool) -> Option<&mut TableState> {
        // Qualifiers may be omitted, unless several of the run's data sets share the table's name.
        let is_unique = !self.ambiguous_names.contains(name.last()?);
        let is_same_table =
            |table: &TableState| table.name == name || (is_unique && may_be_same_table(&table.name, &name));
        if let Some(index) = self.tables.iter().position(is_same_table) {
            return self.tables.get_mut(index);
        }
        if self.tables.len() >= MAX_TABLES {
            return None;
        }
        let effect = TableEffect { is_locked: locks || self.is_serial, ..TableEffect::default() };
        self.tables.push(TableState { name, effect, read: None, transaction: self.transaction });
        self.tables.last_mut()
    }
}
