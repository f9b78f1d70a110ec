//! Decides whether a node without data joins a cluster, founds one, or waits.
//!
//! Founding needs positive evidence that no cluster exists. Every seed address must respond, exactly
//! the expected number of nodes must be empty, and all of them must vote for the same founder. A
//! node never changes its vote to another founder, and withdraws it once it has seen a cluster.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use thiserror::Error;

/// A node without data. The field order is part of the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Candidate {
    /// Random per process. It distinguishes one node with two addresses from two nodes with one name.
    pub instance: u64,
    pub name: String,
    /// The name of the node that may found the cluster.
    pub vote: Option<String>,
}

/// A node's response to a probe. The variant order is part of the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SeedStatus {
    Empty(Candidate),
    /// A member of the cluster whose CA certificate has this SHA-256.
    Member([u8; 32]),
}

/// The next action of a node without data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FormationStep {
    /// Join the cluster whose CA certificate has this SHA-256.
    Join([u8; 32]),
    CreateCluster,
    Wait(WaitReason),
}

/// The reason why a node neither joins nor founds a cluster yet.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum WaitReason {
    #[error("the seeds belong to different clusters: correct `cluster.seeds`")]
    SeveralClusters,
    #[error("a cluster exists, but none of its members responds: start them")]
    ClusterUnreachable,
    #[error("no seed is a member of a cluster, and `cluster.expected_nodes` is not set")]
    JoinOnly,
    #[error(
        "a seed that did not respond could be a member of a cluster: start it, or correct `cluster.seeds`"
    )]
    SeedUnknown,
    #[error(
        "two nodes have the name `{0}`: give each a different host name or `cluster.node_name`"
    )]
    DuplicateName(String),
    #[error(
        "the seeds lead to {found} empty nodes, including this one, but `cluster.expected_nodes` is {expected}"
    )]
    Count { found: usize, expected: usize },
    #[error("waiting until all nodes agree that `{0}` founds the cluster")]
    Votes(String),
}

/// The state of a node that looks for its cluster.
#[derive(Clone, Debug)]
pub struct Formation {
    local_candidate: Candidate,
    expected_nodes: Option<usize>,
    has_seen_cluster: bool,
}

impl Formation {
    /// A node without `expected_nodes` only joins.
    pub const fn new(instance: u64, name: String, expected_nodes: Option<usize>) -> Self {
        Self {
            local_candidate: Candidate {
                instance,
                name,
                vote: None,
            },
            expected_nodes,
            has_seen_cluster: false,
        }
    }

    /// Returns this node's response to probes.
    pub fn status(&self) -> SeedStatus {
        SeedStatus::Empty(self.local_candidate.clone())
    }

    /// Evaluates one round of probes. `None` stands for a seed that did not resolve, did not respond
    /// or did not prove the secret.
    pub fn step(&mut self, seeds: &[Option<SeedStatus>]) -> FormationStep {
        let mut ca_hashes = BTreeSet::new();
        let mut candidates = BTreeMap::new();
        for status in seeds.iter().flatten() {
            match status {
                SeedStatus::Member(ca_hash) => drop(ca_hashes.insert(*ca_hash)),
                SeedStatus::Empty(other) => drop(candidates.insert(other.instance, other)),
            }
        }

        if let Some(ca_hash) = ca_hashes.pop_first() {
            self.has_seen_cluster = true;
            self.local_candidate.vote = None;
            return if ca_hashes.is_empty() {
                FormationStep::Join(ca_hash)
            } else {
                FormationStep::Wait(WaitReason::SeveralClusters)
            };
        }

        candidates.remove(&self.local_candidate.instance);
        let others: Vec<&Candidate> = candidates.into_values().collect();
        let founder = match self.choose_founder(&others, seeds.contains(&None)) {
            Ok(founder) => self.local_candidate.vote.get_or_insert(founder).clone(),
            Err(reason) => return FormationStep::Wait(reason),
        };
        if founder == self.local_candidate.name
            && others
                .iter()
                .all(|other| other.vote == self.local_candidate.vote)
        {
            FormationStep::CreateCluster
        } else {
            FormationStep::Wait(WaitReason::Votes(founder))
        }
    }

    /// Returns the lowest name, if the probes show that no cluster exists.
    fn choose_founder(
        &self,
        others: &[&Candidate],
        has_unknown_seed: bool,
    ) -> Result<String, WaitReason> {
        if self.has_seen_cluster {
            return Err(WaitReason::ClusterUnreachable);
        }
        let expected = self.expected_nodes.ok_or(WaitReason::JoinOnly)?;
        if has_unknown_seed {
            return Err(WaitReason::SeedUnknown);
        }

        let mut names = BTreeSet::from([&self.local_candidate.name]);
        if let Some(duplicate) = others.iter().find(|other| !names.insert(&other.name)) {
            return Err(WaitReason::DuplicateName(duplicate.name.clone()));
        }
        let count = names.len();
        match names.first() {
            Some(lowest_name) if count == expected => Ok((*lowest_name).clone()),
            _ => Err(WaitReason::Count {
                found: count,
                expected,
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn empty_nodes(count: u64) -> Vec<Formation> {
        let node = |n| Formation::new(n, format!("umbel-{n}"), Some(3));
        (0..count).map(node).collect()
    }

    fn probe(nodes: &[Formation]) -> Vec<Option<SeedStatus>> {
        nodes.iter().map(|node| Some(node.status())).collect()
    }

    /// Lets every node evaluate the same responses.
    fn round(nodes: &mut [Formation], extra_seeds: &[Option<SeedStatus>]) -> Vec<FormationStep> {
        let seeds = [&probe(nodes), extra_seeds].concat();
        nodes.iter_mut().map(|node| node.step(&seeds)).collect()
    }

    fn assert_all_wait(
        nodes: &mut [Formation],
        extra_seeds: &[Option<SeedStatus>],
        reason: &WaitReason,
    ) {
        for step in [round(nodes, extra_seeds), round(nodes, extra_seeds)].concat() {
            assert_eq!(step, FormationStep::Wait(reason.clone()));
        }
    }

    #[test]
    fn the_lowest_name_founds_the_cluster_after_all_nodes_voted() {
        let mut nodes = empty_nodes(3);
        let wait_step = FormationStep::Wait(WaitReason::Votes("umbel-0".to_owned()));
        assert_eq!(round(&mut nodes, &[]), vec![wait_step.clone(); 3]);
        // A node with two addresses counts once.
        let duplicate_seed = [Some(nodes[1].status())];
        let steps = round(&mut nodes, &duplicate_seed);
        assert_eq!(
            steps,
            [FormationStep::CreateCluster, wait_step.clone(), wait_step]
        );
    }

    #[test]
    fn no_node_founds_a_cluster_without_complete_evidence() {
        assert_all_wait(&mut empty_nodes(3), &[None], &WaitReason::SeedUnknown);
        for found in [1_u8, 2, 4] {
            let reason = WaitReason::Count {
                found: found.into(),
                expected: 3,
            };
            assert_all_wait(&mut empty_nodes(found.into()), &[], &reason);
        }
        let mut twins = empty_nodes(2);
        twins.push(Formation::new(9, "umbel-1".to_owned(), Some(3)));
        let reason = WaitReason::DuplicateName("umbel-1".to_owned());
        assert_all_wait(&mut twins, &[], &reason);
        let joiner = Formation::new(0, "a".to_owned(), None);
        assert_all_wait(&mut [joiner], &[], &WaitReason::JoinOnly);
    }

    #[test]
    fn a_node_that_has_seen_a_cluster_only_joins() {
        let mut nodes = empty_nodes(3);
        round(&mut nodes, &[]);
        let member = |ca_byte| Some(SeedStatus::Member([ca_byte; 32]));
        let steps = round(&mut nodes, &[member(1), None]);
        assert_eq!(steps, vec![FormationStep::Join([1; 32]); 3]);
        assert!(nodes.iter().all(|node| node.local_candidate.vote.is_none()));
        assert_all_wait(&mut nodes, &[], &WaitReason::ClusterUnreachable);
        let two_clusters = [member(1), member(2)];
        assert_all_wait(&mut nodes, &two_clusters, &WaitReason::SeveralClusters);
    }

    proptest! {
        /// DNS shows each node any three of five nodes, differently in every round.
        #[test]
        fn inconsistent_dns_answers_never_produce_two_founders(
            rounds in prop::collection::vec((0..5_usize, 1..5_usize, 1..5_usize), 0..200)
        ) {
            let (mut nodes, mut founders) = (empty_nodes(5), BTreeSet::new());
            for (n, one, other) in rounds {
                let seeds = [one, other].map(|offset| Some(nodes[(n + offset) % 5].status()));
                if nodes[n].step(&seeds) == FormationStep::CreateCluster {
                    founders.insert(n);
                }
            }
            prop_assert!(founders.len() <= 1, "{founders:?}");
        }
    }
}
