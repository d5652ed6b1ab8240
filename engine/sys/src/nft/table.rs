//! Applies a ruleset to a table in the kernel, and detects changes by other programs.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hasher};

use super::Ruleset;
use super::difference::{difference, replace};
use super::foreign::Accepted;
use super::wire::{self, TableId};
use crate::ip::IpVersion;
use crate::netlink::{NetlinkError, NetlinkSocket, Request, attribute, attributes, text_of};

const ATTEMPTS: usize = 20;

/// Result of [`Table::verify`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verified {
    /// The table still has the contents that were last applied.
    Intact,
    /// Another program had changed the table. The last applied contents were restored.
    Repaired,
}

/// The nftables tables `ip` and `ip6` of one name in the network namespace of the socket.
///
/// The kernel counts the transactions of all tables together. Two handles in one namespace would take each
/// other for another program.
#[derive(Debug)]
pub struct Table {
    socket: NetlinkSocket,
    name: String,
    /// The rulesets that are not empty; `None` before the first change.
    applied: Option<Vec<Ruleset>>,
    /// The kernel's transaction counter after the last transaction of this table. Transactions of
    /// other programs increase the counter too.
    generation: u32,
    /// Hash of the table as the kernel listed it after the last change; `None` if the table has not
    /// been listed since.
    fingerprint: Option<u64>,
    /// Number of transactions that this handle has executed. It wraps around.
    own_transactions: u32,
    /// Number of the next new set, which also names an anonymous map.
    next_set: u32,
    /// Rules in the chains of other programs, as last written; `None` if they are not known.
    pub(super) accepted: Option<Accepted>,
    /// See [`super::foreign::opened_chains`].
    pub(super) opened: BTreeSet<String>,
    /// The value of [`Self::other_transactions`] when the chain `DOCKER-USER` was last right, and whether the chain
    /// was to be created then.
    pub(super) user_chain: BTreeMap<IpVersion, (u32, bool)>,
}

impl Table {
    /// Creates the handle of a table. The first call of [`Self::apply`] replaces all contents that
    /// the table may already have in the kernel.
    pub fn new(socket: NetlinkSocket, name: impl Into<String>) -> Self {
        Self {
            socket,
            name: name.into(),
            applied: None,
            generation: 0,
            fingerprint: None,
            own_transactions: 0,
            next_set: 1,
            accepted: None,
            opened: BTreeSet::new(),
            user_chain: BTreeMap::new(),
        }
    }

    /// Returns the rulesets that were last applied, without empty ones.
    pub fn applied(&self) -> Option<&[Ruleset]> {
        self.applied.as_deref()
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the netlink socket, for other requests in the same namespace.
    pub fn socket(&mut self) -> &mut NetlinkSocket {
        &mut self.socket
    }

    /// Calls [`Self::apply_all`] with one ruleset, so the table of the other IP version is removed.
    pub fn apply(&mut self, wanted: &Ruleset) -> Result<bool, NetlinkError> {
        self.apply_all(std::slice::from_ref(wanted))
    }

    /// Changes the tables to `wanted`, at most one ruleset for each IP version, in one transaction. An empty
    /// or missing ruleset removes its table. Returns whether anything was changed.
    ///
    /// If the kernel returns an error, the tables are unchanged.
    pub fn apply_all(&mut self, wanted: &[Ruleset]) -> Result<bool, NetlinkError> {
        let mut wanted = Vec::from_iter(wanted.iter().filter(|one| !one.is_empty()).cloned());
        wanted.sort_by_key(|one| one.version);
        let mut force = self.applied.is_none();
        let mut refusal = None;
        for _ in 0..ATTEMPTS {
            if !force && self.applied.as_ref() == Some(&wanted) {
                return Ok(false);
            }

            let generation = self.read_generation()?;
            if !force && generation != self.generation && !self.is_intact()? {
                force = true;
            }

            let messages = self.messages(&wanted, force);
            match self.commit(generation, messages) {
                Ok(()) => {
                    self.applied = Some(wanted);
                    return Ok(true);
                }
                // Another program changed nftables in the meantime. Read the counter again and
                // retry.
                Err(error) if error.errno() == libc::ERESTART || error.errno() == libc::EINTR => {
                    refusal = Some(error)
                }
                Err(error) if force => return Err(error),
                // The changes do not fit the table in the kernel, which differs from the ruleset
                // that was last applied. Replace the whole table.
                Err(_) => force = true,
            }
        }

        Err(refusal.unwrap_or_else(|| busy(&self.name)))
    }

    fn messages(&mut self, wanted: &[Ruleset], force: bool) -> Vec<Request> {
        let mut messages = Vec::new();
        for version in IpVersion::BOTH {
            let is_meant = |ruleset: &&Ruleset| ruleset.version == version;
            let table = TableId {
                version,
                name: &self.name,
            };
            let have = self.applied.iter().flatten().find(is_meant);
            if let Some(wanted) = wanted.iter().find(is_meant) {
                let changes = have
                    .filter(|_| !force)
                    .and_then(|have| difference(table, have, wanted, &mut self.next_set));
                messages
                    .extend(changes.unwrap_or_else(|| replace(table, wanted, &mut self.next_set)));
                continue;
            }

            // A kernel without IPv6 would refuse the whole transaction, so that table is named only if it exists.
            let find = table.message(wire::GETTABLE, 0, "find a table".to_owned());
            if have.is_some()
                || force && (version == IpVersion::V4 || self.socket.get(&find).is_ok())
            {
                messages
                    .extend([wire::NEWTABLE, wire::DELTABLE].map(|kind| wire::table(kind, table)));
            }
        }
        messages
    }

    fn commit(&mut self, generation: u32, messages: Vec<Request>) -> Result<(), NetlinkError> {
        self.transact(generation, messages)?;
        self.generation = following(generation);
        self.fingerprint = None;
        Ok(())
    }

    /// Executes a transaction. `generation` is explained at [`wire::begin`].
    fn transact(&mut self, generation: u32, messages: Vec<Request>) -> Result<(), NetlinkError> {
        let mut batch = Vec::with_capacity(messages.len() + 2);
        batch.push(wire::begin(generation));
        batch.extend(messages);
        batch.push(wire::end());
        self.socket.transact(&batch)?;
        self.own_transactions = self.own_transactions.wrapping_add(1);
        Ok(())
    }

    /// Returns a number that changes with each transaction of another program.
    pub fn other_transactions(&mut self) -> Result<u32, NetlinkError> {
        Ok(self.read_generation()?.wrapping_sub(self.own_transactions))
    }

    /// Executes a transaction that changes only tables of other programs. The handle takes the
    /// transaction into account, so that it does not suspect a change of its own table.
    pub(super) fn change_others(&mut self, messages: Vec<Request>) -> Result<(), NetlinkError> {
        let before = self.read_generation()?;
        self.transact(0, messages)?;
        if before == self.generation && self.read_generation()? == following(before) {
            self.generation = following(before);
        }

        Ok(())
    }

    /// Checks that the kernel accepts a ruleset. One transaction creates and removes a table with it, so no packet
    /// passes its rules.
    pub fn check(&mut self, ruleset: &Ruleset) -> Result<(), NetlinkError> {
        let name = format!("{}_check", self.name);
        let table = TableId {
            version: ruleset.version,
            name: &name,
        };
        let mut messages = replace(table, ruleset, &mut self.next_set);
        messages.push(wire::table(wire::DELTABLE, table));
        self.change_others(messages)
    }

    /// Restores the last applied ruleset if another program has changed the table.
    pub fn verify(&mut self) -> Result<Verified, NetlinkError> {
        let Some(wanted) = self.applied.clone() else {
            return Ok(Verified::Intact);
        };

        for _ in 0..ATTEMPTS {
            let generation = self.read_generation()?;
            if generation == self.generation {
                if self.fingerprint.is_none() {
                    self.take_fingerprint(generation)?;
                }

                return Ok(Verified::Intact);
            }

            if self.is_intact()? {
                self.generation = generation;
                return Ok(Verified::Intact);
            }

            let messages = self.messages(&wanted, true);
            match self.commit(generation, messages) {
                Ok(()) => return Ok(Verified::Repaired),
                Err(error) if error.errno() == libc::ERESTART || error.errno() == libc::EINTR => {}
                Err(error) => return Err(error),
            }
        }

        Err(busy(&self.name))
    }

    /// Returns whether the table is unchanged since its last hash was taken. Returns false if there
    /// is no hash.
    fn is_intact(&mut self) -> Result<bool, NetlinkError> {
        let Some(known) = self.fingerprint else {
            return Ok(false);
        };

        match self.read_fingerprint() {
            Ok(found) => Ok(found == known),
            // Another program removed a set while its elements were read.
            Err(error) if error.missing() => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn take_fingerprint(&mut self, generation: u32) -> Result<(), NetlinkError> {
        let fingerprint = self.read_fingerprint()?;
        if self.read_generation()? == generation {
            self.fingerprint = Some(fingerprint);
        }

        Ok(())
    }

    fn read_generation(&mut self) -> Result<u32, NetlinkError> {
        let request = wire::message(
            IpVersion::V4,
            wire::GETGEN,
            0,
            "read the generation of nftables".to_owned(),
        );

        let answer = self.socket.get(&request)?;
        let id = attribute(answer.body.get(4..).unwrap_or(&[]), 1);
        Ok(id
            .and_then(|value| value.first_chunk::<4>())
            .map_or(0, |bytes| u32::from_be_bytes(*bytes)))
    }

    /// Computes a hash of all chains, rules, sets and elements of the table.
    ///
    /// The hash does not depend on the order of elements, because the kernel changes that order
    /// when a set grows. The hash is zero if there is no table. This is the expected state after an
    /// empty ruleset was applied.
    fn read_fingerprint(&mut self) -> Result<u64, NetlinkError> {
        let first = self.hash_table(IpVersion::V4)?;
        Ok(first ^ self.hash_table(IpVersion::V6)?.rotate_left(1))
    }

    fn hash_table(&mut self, version: IpVersion) -> Result<u64, NetlinkError> {
        let name = self.name.clone();
        let list = |kind, what: &str| {
            TableId {
                version,
                name: &name,
            }
            .message(kind, 0, format!("list {what}"))
        };
        // The flag `dormant` switches a whole table off.
        let mut sum = self.hash_dump(&list(wire::GETTABLE, "tables"), false)?;
        if sum == 0 {
            return Ok(0);
        }
        sum = sum.wrapping_add(self.hash_dump(&list(wire::GETCHAIN, "chains"), false)?);
        sum = sum.wrapping_add(self.hash_dump(&list(wire::GETRULE, "rules"), true)?);
        let sets = list(wire::GETSET, "sets");
        let mut names = Vec::new();
        let listed = match self.socket.dump(&sets) {
            Err(error) if error.missing() => return Ok(0),
            listed => listed?,
        };

        for message in listed {
            let body = message.body.get(4..).unwrap_or(&[]);
            let find = |wanted| attribute(body, wanted).map(text_of);

            if find(1).as_deref() == Some(self.name.as_str()) {
                sum = sum.wrapping_add(hash(body));
                names.extend(find(2));
            }
        }

        for name in names {
            let elements =
                list(wire::GETSETELEM, &format!("elements of {name}")).attr_str(2, &name);
            for message in self.socket.dump(&elements)? {
                let body = message.body.get(4..).unwrap_or(&[]);
                let lists = attributes(body)
                    .filter(|(kind, _)| *kind == 3)
                    .flat_map(|(_, list)| attributes(list));
                for (_, element) in lists {
                    sum = sum.wrapping_add(hash(element).rotate_left(7) ^ hash(name.as_bytes()));
                }
            }
        }

        Ok(sum)
    }

    fn hash_dump(&mut self, request: &Request, ordered: bool) -> Result<u64, NetlinkError> {
        let mut sum = 0u64;
        for message in self.socket.dump(request)? {
            let body = message.body.get(4..).unwrap_or(&[]);
            let table = attribute(body, 1).map(text_of);
            if table.as_deref() == Some(self.name.as_str()) {
                sum = if ordered { sum.rotate_left(5) } else { sum }.wrapping_add(hash(body));
            }
        }

        Ok(sum)
    }
}

/// Returns the kernel's transaction counter after one more transaction. The counter skips zero.
fn following(generation: u32) -> u32 {
    match generation.wrapping_add(1) {
        0 => 1,
        next => next,
    }
}

fn hash(bytes: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(bytes);
    hasher.finish()
}

fn busy(table: &str) -> NetlinkError {
    NetlinkError::of(
        format!("change table {table}: other programs keep changing nftables at the same time"),
        libc::EAGAIN,
    )
}
