//! EST interoperability with strongSwan's client, which has its own TLS and HTTP implementations.

use super::enrolment::{publish, shell_ok, start_tls_node};

#[test]
#[ignore = "system: needs Mosquitto and strongSwan"]
fn strongswan_fetches_the_ca_enrolls_and_renews() {
    let node = start_tls_node();
    shell_ok(
        &node,
        "token=$(umbel token create enrol --user admin 2>/dev/null)
         pki --estca --url $API --cacert ca/ca.pem --outform pem --caout fetched.pem
         enrol() {
           pki --gen --type $2 --size $3 --outform pem > $1.key
           pki --req --in $1.key --dn CN=gate-1 | pki --est --url $API --cacert fetched.pem --outform pem ${@:4} > $1.pem
         }
         enrol first ecdsa 256 --userpass any:$token
         enrol next rsa 2048 --cert first.pem --key first.key",
    );
    for pair in ["first", "next"] {
        let entered = publish(&node, "gate-1", pair);
        assert_eq!(entered.code, Some(0), "{pair}: {entered:?}");
    }
}
