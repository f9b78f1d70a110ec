//! Two replicas of an item become one.
//!
//! The merge itself is the same on both ends. What comes of it may be more than an end can hold, or no document at all: that end
//! then mends it with a write of its own, which travels like any other.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Clash, Content, End, Replica, Side, Why,
    replica::{Member, Stamp},
};
use crate::{json::write_string, time::Timestamp};

/// What an end can hold.
pub struct Terms<'a> {
    /// Which end.
    pub end: End,
    /// Its time.
    pub now: Timestamp,
    /// Whether the other end may give a member this value; without one, whether it may remove it.
    pub admits: &'a dyn Fn(&str, Option<&str>) -> bool,
    /// Whether these members can stand together.
    pub fits: &'a dyn Fn(&Content) -> bool,
}

/// What came of a replica of the other end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reconciled {
    /// This end's from now on. Unless it equals the one that came, the other end has to get it.
    pub replica: Replica,
    /// What was lost.
    pub clashes: Vec<Clash>,
}

/// Takes in what the other end has of an item.
pub fn reconcile(mine: &Replica, theirs: &Replica, terms: &Terms<'_>) -> Reconciled {
    let mut merged = if mine.exists && theirs.exists {
        by_member(mine, theirs)
    } else {
        as_a_whole(mine, theirs)
    };
    if let Some(mut content) = merged.replica.content() {
        let before = mine.content().unwrap_or_default();
        merged.untangle(&mut content);
        let refused = news(&before, &content).into_iter();
        let refused = refused.map(|(path, text)| (path, Some(text)));
        let removed = before.keys().filter(|path| !content.contains_key(*path));
        let refused: Vec<_> = refused
            .chain(removed.map(|path| (path.clone(), None)))
            .filter(|(path, text)| !(terms.admits)(path, text.as_deref()))
            .map(|(path, _)| path)
            .collect();
        merged.revert(&mut content, &before, refused, (terms, Why::Refused));
        let excess = excess(&before, &content, terms.fits).into_iter();
        let excess = excess.map(|(path, _)| path);
        merged.revert(&mut content, &before, excess, (terms, Why::TooLarge));
        let content = Some(&content).filter(|content| (terms.fits)(content));
        merged.replica.observe(content, terms.end, terms.now);
    }
    merged
}

/// The cloud's answer to what a site wrote while the device was given to another: it stays deleted there.
pub fn retract(mine: &Replica, theirs: &Replica, now: Timestamp) -> Reconciled {
    let mut replica = as_a_whole(mine, theirs).replica;
    if replica.exists {
        replica.delete(End::Cloud, now);
    }
    let is_lost = theirs.exists && !mine.seen.has_all(theirs.seen);
    let clashes = whole_clash(&replica, theirs, Why::Moved).filter(|_| is_lost);
    let clashes = clashes.into_iter().collect();
    Reconciled { replica, clashes }
}

/// One of them is deleted: the later of the deletion and the other's last write decides for all of it.
fn as_a_whole(mine: &Replica, theirs: &Replica) -> Reconciled {
    let (winner, loser) = if (theirs.head, theirs.exists) > (mine.head, mine.exists) {
        (theirs, mine)
    } else {
        (mine, theirs)
    };
    let is_known = if loser.exists {
        winner.seen.has_all(loser.seen)
    } else {
        !winner.exists || winner.has_seen(loser)
    };
    let clashes = whole_clash(winner, loser, Why::Later).filter(|_| !is_known);
    Reconciled {
        replica: Replica {
            seen: mine.seen.join(theirs.seen),
            ..winner.clone()
        },
        clashes: clashes.into_iter().collect(),
    }
}

fn whole_clash(winner: &Replica, loser: &Replica, why: Why) -> Option<Clash> {
    Some(Clash {
        member: String::new(),
        why,
        kept: winner.side()?,
        lost: loser.side()?,
    })
}

fn by_member(mine: &Replica, theirs: &Replica) -> Reconciled {
    let paths: BTreeSet<_> = mine.members.keys().chain(theirs.members.keys()).collect();
    let (mut members, mut clashes) = (BTreeMap::new(), Vec::new());
    for path in paths {
        let kept = match (mine.members.get(path), theirs.members.get(path)) {
            (Some(one), Some(other)) => {
                let (kept, of, lost) = if (other.stamp, &other.value) > (one.stamp, &one.value) {
                    (other, theirs, one)
                } else {
                    (one, mine, other)
                };
                if kept.value != lost.value && !of.seen.has(lost.stamp) {
                    clashes.push(clash(path, Why::Later, kept.side(), lost));
                }
                Some(kept)
            },
            (Some(one), None) => Some(one).filter(|one| !theirs.has_removed(one.stamp)),
            (None, other) => other.filter(|other| !mine.has_removed(other.stamp)),
        };
        members.extend(kept.map(|kept| (path.clone(), kept.clone())));
    }
    let mut replica = Replica {
        seen: mine.seen.join(theirs.seen),
        head: mine.head.max(theirs.head),
        exists: true,
        horizon: mine.horizon.max(theirs.horizon),
        members,
    };
    replica.prune();
    Reconciled { replica, clashes }
}

fn clash(path: &str, why: Why, kept: Side, lost: &Member) -> Clash {
    Clash {
        member: path.to_owned(),
        why,
        kept,
        lost: lost.side(),
    }
}

/// The members that got another value, the oldest first.
fn news(before: &Content, content: &Content) -> Vec<(String, String)> {
    let all = content.iter();
    let mut news: Vec<_> = all
        .filter(|(path, field)| before.get(*path).is_none_or(|was| was.text != field.text))
        .collect();
    news.sort_by_key(|(_, field)| field.at);
    let owned = news.into_iter();
    owned
        .map(|(path, field)| (path.clone(), field.text.clone()))
        .collect()
}

/// The oldest of the new values, as many as have to go for the rest to fit.
fn excess(
    before: &Content,
    content: &Content,
    fits: &dyn Fn(&Content) -> bool,
) -> Vec<(String, String)> {
    if fits(content) {
        return Vec::new();
    }
    let mut news = news(before, content);
    let (mut too_few, mut enough) = (0, news.len());
    while too_few + 1 < enough {
        let tried = too_few.midpoint(enough);
        let mut rest = content.clone();
        for (path, _) in news.iter().take(tried) {
            put_back(&mut rest, before, path);
        }
        if fits(&rest) {
            enough = tried;
        } else {
            too_few = tried;
        }
    }
    news.truncate(enough);
    news
}

fn put_back(content: &mut Content, before: &Content, path: &str) {
    match before.get(path) {
        Some(was) => content.insert(path.to_owned(), was.clone()),
        None => content.remove(path),
    };
}

impl Reconciled {
    /// Where one end made a value of what the other made an object, the later of them stays.
    fn untangle(&mut self, content: &mut Content) {
        let members = &self.replica.members;
        for (path, parent) in members {
            let prefix = format!("{path}/");
            let below = members.range(prefix.clone()..);
            let below = below.take_while(|(other, _)| other.starts_with(&prefix));
            let below: Vec<_> = below
                .filter(|(other, _)| content.contains_key(*other))
                .collect();
            let latest = below.iter().max_by_key(|(_, child)| child.stamp);
            let Some((_, latest)) = latest.filter(|_| content.contains_key(path)) else {
                continue;
            };
            if parent.value.as_deref() == Some("{}") {
                content.remove(path);
            } else if latest.stamp > parent.stamp {
                content.remove(path);
                let lost = clash(path, Why::Shape, latest.side(), parent);
                self.clashes.push(lost);
            } else {
                for (path, child) in below {
                    content.remove(path);
                    let lost = clash(path, Why::Shape, parent.side(), child);
                    self.clashes.push(lost);
                }
            }
        }
    }

    /// Gives members the values that they had at this end.
    fn revert(
        &mut self,
        content: &mut Content,
        before: &Content,
        members: impl IntoIterator<Item = String>,
        (terms, why): (&Terms<'_>, Why),
    ) {
        for path in members {
            put_back(content, before, &path);
            let kept = Side {
                end: terms.end,
                at: terms.now,
                value: before.get(&path).map(|was| was.text.clone()),
            };
            // It was not lost after all.
            self.clashes.retain(|clash| clash.member != path);
            // A removal behind the horizon has left no member.
            let removal = Member {
                value: None,
                stamp: Stamp {
                    at: self.replica.horizon,
                    end: terms.end.other(),
                    counter: 0,
                },
            };
            let lost = self.replica.members.get(&path).unwrap_or(&removal);
            self.clashes.push(clash(&path, why, kept, lost));
        }
    }
}

impl Member {
    fn side(&self) -> Side {
        Side {
            end: self.stamp.end,
            at: self.stamp.at,
            value: self.value.clone(),
        }
    }
}

impl Replica {
    /// Whether it lacks a member because that was removed, and not because it never came.
    fn has_removed(&self, stamp: Stamp) -> bool {
        self.seen.has(stamp) && stamp.at <= self.horizon
    }

    /// All of it as one value, an object of its members by their pointers; `None` if it never was.
    pub fn side(&self) -> Option<Side> {
        let value = self.content().map(|content| {
            let mut text = String::from("{");
            for (number, (path, field)) in content.iter().enumerate() {
                text.push_str(if number == 0 { "" } else { "," });
                write_string(&mut text, path);
                text.push(':');
                text.push_str(&field.text);
            }
            text + "}"
        });
        let Stamp { at, end, .. } = self.head?;
        Some(Side { end, at, value })
    }
}
