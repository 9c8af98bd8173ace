//! Requests of any API, for tests that go through all of them.

use bytes::BufMut;
use chronik_base_protocol::ids::Uuid;
use chronik_base_protocol::wire::guard::{Kind, REQUESTS};

use crate::api::Api;

/// The bodies of some requests for each version that is served. At least one of them is valid enough to be judged.
pub fn samples(api: &Api, topic_id: Uuid) -> Vec<(i16, [Vec<u8>; 3])> {
    let shape = REQUESTS.iter().flatten().find(|shape| shape.api_key == api.key as i16).unwrap();
    let of_version = |version: i16| {
        [(0, -1, topic_id), (1, 0, topic_id), (2, 1000, Uuid::nil())].map(|(code, number, id)| {
            let (mut body, flexible) = (Vec::new(), version >= shape.flexible_from);
            Sample { version, flexible, code, number, id }.write(&Kind::Struct(shape.body), &mut body);
            body
        })
    };
    let versions = (api.min..=api.max).filter(|version| shape.versions.contain(*version));
    versions.map(|version| (version, of_version(version))).collect()
}

/// Writes a request of any API from its shape, with one element in every array and "t" for every name.
struct Sample {
    version: i16,
    flexible: bool,
    /// For all enumerations and flags.
    code: u8,
    /// For all numbers of four bytes.
    number: i32,
    id: Uuid,
}

impl Sample {
    fn write(&self, kind: &Kind, out: &mut Vec<u8>) {
        let mut length_one = |bytes| if self.flexible { out.put_u8(2) } else { out.put_uint(1, bytes) };
        match kind {
            Kind::Fixed(1) => out.put_u8(self.code),
            Kind::Fixed(4) => out.put_i32(self.number),
            Kind::Fixed(16) => out.put_slice(self.id.as_bytes()),
            Kind::Fixed(bytes) => out.put_uint(1, *bytes),
            Kind::String | Kind::Bytes => {
                length_one(if matches!(kind, Kind::String) { 2 } else { 4 });
                out.put_u8(b't');
            }
            Kind::Array(element) => {
                length_one(4);
                self.write(element, out);
            }
            Kind::Struct(of) => {
                for field in of.fields.iter().filter(|field| field.versions.contain(self.version)) {
                    match field.kind {
                        Kind::Struct(_) if field.nullable.contain(self.version) => out.put_i8(-1),
                        _ => self.write(&field.kind, out),
                    }
                }
                out.extend(self.flexible.then_some(0));
            }
        }
    }
}
