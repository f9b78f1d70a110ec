use super::{CustomerChange::*, *};
use crate::{
    device::{DeviceRecord, Input, RecordChange, Rules, handle},
    ids::{ClientId, DeviceId},
};

const LABEL: &str = "7K3M-Q0ZD-48XW-BN1R";

struct Pump {
    record: DeviceRecord,
    now: Timestamp,
}

fn code(text: &str) -> CodeHash {
    CodeHash::new(&DeviceId::parse("pump").unwrap(), text)
}

fn label(text: &str) -> CustomerChange {
    SetLabelCode {
        code: code(text),
        replace: false,
    }
}

fn id(text: &str) -> CustomerId {
    CustomerId::parse(text).unwrap()
}

impl Pump {
    fn labelled() -> Self {
        let now = Timestamp::from_millis(1_000);
        let record = DeviceRecord::new(Kind::Device, now);
        let mut pump = Self { record, now };
        pump.apply(None, label(LABEL)).unwrap();
        pump
    }

    fn of_anna() -> Self {
        let mut pump = Self::labelled();
        pump.apply(Some("anna"), Claim(code(LABEL))).unwrap();
        pump
    }

    fn apply(
        &mut self,
        customer: Option<&str>,
        change: CustomerChange,
    ) -> Result<(), CustomerError> {
        let customer = customer.map(id);
        let input = Input::Customers(CustomerRequest { customer, change });
        let client = ClientId::parse("pump").unwrap();
        let change = handle(
            &client,
            Some(&self.record),
            input,
            self.now,
            &Rules::default(),
        );
        if let RecordChange::Put(record) = change.record {
            self.record = DeviceRecord::clone(&record);
        }
        match change.effects.last() {
            Some(crate::device::Effect::Reply(Reply::CustomerRejected(error))) => Err(*error),
            _ => Ok(()),
        }
    }

    fn share(&mut self, guest: &str, access: CustomerAccess) {
        self.apply(None, Invite(code("invitation"), access))
            .unwrap();
        self.apply(Some(guest), Claim(code("invitation"))).unwrap();
    }

    fn members(&self) -> Vec<(&str, &str)> {
        let members = self.record.customers().iter();
        members
            .map(|member| (member.id.as_str(), member.access.as_str()))
            .collect()
    }
}

#[test]
fn a_label_code_claims_a_device_only_while_it_has_no_owner() {
    let mut pump = Pump::labelled();
    assert_eq!(
        pump.apply(None, label("second print")),
        Err(CustomerError::HasCode)
    );
    assert_eq!(
        pump.apply(Some("anna"), Claim(code("guess"))),
        Err(CustomerError::WrongCode)
    );
    pump.apply(Some("anna"), Claim(code("7k3m qozd 48xw bnlr")))
        .unwrap();
    pump.apply(Some("anna"), Claim(code(LABEL))).unwrap();
    assert_eq!(
        pump.apply(Some("ben"), Claim(code(LABEL))),
        Err(CustomerError::HasOwner)
    );

    pump.apply(Some("anna"), Release).unwrap();
    pump.apply(Some("ben"), Claim(code(LABEL))).unwrap();
    assert_eq!(pump.members(), [("ben", "owner")]);
}

#[test]
fn a_code_of_the_device_ends_after_five_wrong_guesses_or_a_quarter_of_an_hour() {
    let mut pump = Pump::labelled();
    pump.apply(None, SetPairingCode(code("123456"))).unwrap();
    for _ in 0..PAIRING_ATTEMPTS {
        pump.apply(Some("eve"), Claim(code("000000"))).unwrap_err();
    }
    pump.apply(None, SetPairingCode(code("123456"))).unwrap();
    pump.apply(Some("eve"), Claim(code("123456"))).unwrap_err();

    pump.apply(None, SetPairingCode(code("654321"))).unwrap();
    pump.now = pump.now + PAIRING_LIFETIME;
    pump.apply(Some("anna"), Claim(code("654321"))).unwrap_err();

    pump.apply(None, SetPairingCode(code("246802"))).unwrap();
    pump.apply(Some("anna"), Claim(code("246802"))).unwrap();
    pump.apply(Some("anna"), Release).unwrap();
    pump.apply(Some("anna"), Claim(code("246802"))).unwrap_err();
}

#[test]
fn an_invitation_works_once_and_ends_with_the_ownership() {
    let mut pump = Pump::of_anna();
    pump.share("ben", CustomerAccess::View);
    pump.apply(Some("eve"), Claim(code("invitation")))
        .unwrap_err();
    pump.share("ben", CustomerAccess::Control);
    assert_eq!(pump.members(), [("anna", "owner"), ("ben", "control")]);

    pump.apply(Some("anna"), Invite(code("kept"), CustomerAccess::Control))
        .unwrap();
    pump.apply(None, Transfer(id("cleo"))).unwrap();
    pump.apply(Some("anna"), Claim(code("kept"))).unwrap_err();
    assert_eq!(pump.members(), [("cleo", "owner")]);
}

#[test]
fn an_invitation_expires_after_seven_days() {
    let mut pump = Pump::of_anna();
    for text in ["early", "late"] {
        pump.apply(None, Invite(code(text), CustomerAccess::View))
            .unwrap();
    }

    pump.now = pump.now + Duration::from_mins(7 * 24 * 60 - 1);
    pump.apply(Some("ben"), Claim(code("early"))).unwrap();
    pump.now = pump.now + Duration::from_mins(1);
    assert_eq!(
        pump.apply(Some("cleo"), Claim(code("late"))),
        Err(CustomerError::WrongCode)
    );
}

#[test]
fn a_customer_can_repeat_a_claim_until_they_lose_their_access() {
    let mut pump = Pump::labelled();
    pump.apply(None, SetPairingCode(code("123456"))).unwrap();
    for _ in 0..2 {
        pump.apply(Some("anna"), Claim(code("123456"))).unwrap();
    }
    pump.share("ben", CustomerAccess::Control);
    pump.apply(Some("ben"), Claim(code("invitation"))).unwrap();

    pump.apply(None, Invite(code("less"), CustomerAccess::View))
        .unwrap();
    for _ in 0..2 {
        pump.apply(Some("ben"), Claim(code("less"))).unwrap();
    }
    pump.apply(Some("ben"), Claim(code("invitation")))
        .unwrap_err();
    assert_eq!(pump.members(), [("anna", "owner"), ("ben", "view")]);

    pump.apply(Some("anna"), RemoveGuest(id("ben"))).unwrap();
    pump.apply(Some("ben"), Claim(code("less"))).unwrap_err();
}

#[test]
fn a_guest_can_only_leave() {
    let mut pump = Pump::of_anna();
    pump.share("ben", CustomerAccess::Control);
    for change in [
        Release,
        Transfer(id("ben")),
        Invite(code("more"), CustomerAccess::View),
        WithdrawInvitations,
        RemoveGuest(id("anna")),
        label("mine"),
    ] {
        assert_eq!(
            pump.apply(Some("ben"), change),
            Err(CustomerError::NotOwner)
        );
    }
    pump.apply(Some("ben"), RemoveGuest(id("ben"))).unwrap();
    assert_eq!(pump.members(), [("anna", "owner")]);
}

#[test]
fn the_most_customers_and_edits_fit_into_a_record() {
    let mut pump = Pump::labelled();
    pump.now = Timestamp::from_millis(2_000_000_000_000);
    let long = |number: usize| format!("{number:0>ID_BYTES_MAX$}");
    pump.apply(None, Transfer(id(&long(99)))).unwrap();
    pump.apply(None, SetPairingCode(code("123456"))).unwrap();
    for number in 0..GUESTS_MAX {
        pump.share(&long(number), CustomerAccess::View);
    }
    let more = Invite(code("more"), CustomerAccess::View);
    assert_eq!(pump.apply(None, more), Err(CustomerError::TooManyGuests));

    let entries: serde_json::Map<_, _> = (0..50).map(|n| (n.to_string(), "x".into())).collect();
    let groups: Vec<_> = (0..10).map(|n| n.to_string()).collect();
    let patch = serde_json::json!({"tags": entries, "attributes": entries, "groups": groups, "type": "a", "site": "b", "region": "c"});
    let input = Input::SetAttributes {
        patch: patch.to_string().into(),
        if_match: None,
    };
    let rules = Rules {
        stores_edit_times: true,
        ..Rules::default()
    };
    let client = ClientId::parse("pump").unwrap();
    let RecordChange::Put(record) =
        handle(&client, Some(&pump.record), input, pump.now, &rules).record
    else {
        panic!("the edit was rejected");
    };

    let config = bincode::config::standard();
    let bytes = bincode::serde::encode_to_vec(&*record, config).unwrap();
    let (decoded, _): (DeviceRecord, _) =
        bincode::serde::decode_from_slice(&bytes, config).unwrap();
    assert_eq!(
        (&decoded.customers, &decoded.edit_times),
        (&record.customers, &record.edit_times)
    );
}

#[test]
fn the_stored_form_of_customers_stays() {
    let mut pump = Pump::of_anna();
    pump.apply(None, Invite(code("invitation"), CustomerAccess::View))
        .unwrap();
    pump.apply(None, SetPairingCode(code("123456"))).unwrap();
    pump.record.edit_times = Some(Arc::default());
    let bytes = bincode::serde::encode_to_vec(&pump.record, bincode::config::standard()).unwrap();
    assert_eq!(
        hex::encode(bytes),
        "00000000fbe803000000fbe803000000000000011201636f756e742f756e76657273696f6e656401310002fbe80300020002015a0104616e6e6100fbe803010acad770a1654de8c9e5d63db446144b0110c71b32d73b843875948e49ccb4502302fce8870c24010acad770a1654de8c9e5d63db446144b01bf5f791b9ed5d10b899e6f643d020c79fc88bf0d00050202000000"
    );
}

#[test]
fn a_guessable_code_is_rejected() {
    let device = DeviceId::parse("pump-000000004711").unwrap();
    for (text, origin, is_valid) in [
        ("123456", CodeOrigin::Device, true),
        ("12345", CodeOrigin::Device, false),
        ("123456", CodeOrigin::Label, false),
        ("000000004711", CodeOrigin::Label, false),
        (r#"{"code":"123456"}"#, CodeOrigin::Device, false),
        (&new_code([200; 16]), CodeOrigin::Label, true),
    ] {
        assert_eq!(
            CodeHash::checked(&device, text, origin).is_ok(),
            is_valid,
            "{text}"
        );
    }
}
