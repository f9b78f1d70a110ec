use umbel_core::cluster::{Addresses, Roles};

use super::*;

/// A joining node may run the next or the previous release.
#[test]
fn join_wire_format_is_stable() {
    let address = SocketAddr::from(([10, 0, 0, 1], 9));
    let request = JoinRequest {
        secret: [1; 32],
        public_key: vec![2, 3],
        profile: Profile {
            addresses: Addresses {
                link: address,
                gossip: address,
                client: None,
            },
            zone: "z".to_owned(),
            roles: Roles::default(),
            version: "v".to_owned(),
        },
    };
    let secret = "01".repeat(32);
    let request_hex = format!("01{secret}020203000a00000109000a0000010900017a0101010176");
    assert_eq!(hex::encode(wire::encode(&request)), request_hex);

    let grant = JoinGrant {
        node: NodeId(2),
        cluster: ClusterId(7),
        shards: 64,
        ca_certificate: vec![1],
        certificate: vec![2],
        gossip_keys: vec![(1, Secret::new(vec![3]))],
        active_key_id: 1,
        peers: vec![(NodeId(1), address)],
    };
    let grant_hex = "010207400101010201010103010101000a00000109";
    assert_eq!(hex::encode(wire::encode(&grant)), grant_hex);
}
