//! Finds the user that a client certificate names, for `--client-cert-user`.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use webpki::EndEntityCert;
use yasna::models::TaggedDerValue;
use yasna::tags::{TAG_IA5STRING, TAG_PRINTABLESTRING, TAG_UTF8STRING};

/// The most bytes of the name of a user.
pub const NAME_BYTES_MAX: usize = 255;
/// The object identifier of the attribute *common name* in X.520.
const COMMON_NAME: [u64; 4] = [2, 5, 4, 3];

/// The part of a certificate that is the name of the user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NameField {
    /// The common name of the subject.
    CommonName,
    /// The URI among the alternative names of the subject, such as a SPIFFE id.
    Uri,
}

impl FromStr for NameField {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match &*text.to_ascii_lowercase() {
            "cn" => Ok(Self::CommonName),
            "uri" => Ok(Self::Uri),
            _ => Err("write cn for the common name, or uri"),
        }
    }
}

impl fmt::Display for NameField {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::CommonName => "common name",
            Self::Uri => "URI",
        })
    }
}

/// The owner of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Bearer {
    /// A proxy or server of this cluster. Its certificate logs no client in.
    Proxy,
    /// A client, with the name of its user. The name is never empty, because that would mean the owner.
    User(Arc<[u8]>),
}

impl Bearer {
    /// The user as which the bearer is logged in.
    pub fn into_user(self) -> Option<Arc<[u8]>> {
        match self {
            Self::Proxy => None,
            Self::User(name) => Some(name),
        }
    }
}

/// Decides whether a chain of certificates belongs to a proxy or server of this cluster.
pub type IsOfProxy = dyn Fn(&[CertificateDer<'_>]) -> bool + Send + Sync;

/// The rule by which certificates name users.
#[derive(Clone)]
pub struct CertificateUsers {
    /// The field with the name.
    pub field: NameField,
    /// Recognises the certificates that name no user.
    pub is_of_proxy: Arc<IsOfProxy>,
}

impl fmt::Debug for CertificateUsers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CertificateUsers").field("field", &self.field).finish_non_exhaustive()
    }
}

impl CertificateUsers {
    /// The bearer of a chain that has passed the TLS handshake.
    ///
    /// # Errors
    /// The error reply, if the certificate does not have exactly one valid name. It repeats nothing from the
    /// certificate.
    pub fn bearer(&self, chain: &[CertificateDer<'_>]) -> Result<Bearer, String> {
        if (self.is_of_proxy)(chain) {
            return Ok(Bearer::Proxy);
        }
        let refusal = |why: &str| {
            format!("ERR the client certificate must name a user in its {}, but {why}", self.field)
        };
        let names = chain.first().and_then(|certificate| names_in(certificate, self.field));
        match &names.ok_or_else(|| refusal("that cannot be read. Encode it as UTF-8"))?[..] {
            [] => Err(refusal("it has none")),
            [name] => check_name(name).map(|()| Bearer::User(name[..].into())).map_err(refusal),
            _ => Err(refusal("it has several")),
        }
    }
}

/// Fails if no user can have this name.
///
/// # Errors
/// What is wrong with the name.
pub fn check_name(name: &[u8]) -> Result<(), &'static str> {
    let is_odd = |letter: char| letter.is_control() || letter.is_whitespace();
    match std::str::from_utf8(name) {
        Ok("") => Err("that is empty"),
        Ok(text) if text.len() > NAME_BYTES_MAX => Err("that has more than 255 bytes"),
        Ok(text) if !text.contains(is_odd) => Ok(()),
        Ok(_) | Err(_) => Err("that contains a space, a control character or invalid UTF-8"),
    }
}

/// `None` if the certificate is malformed, or if a name has an encoding such as UTF-16.
fn names_in(certificate: &CertificateDer<'_>, field: NameField) -> Option<Vec<Vec<u8>>> {
    let certificate = EndEntityCert::try_from(certificate).ok()?;
    if field == NameField::Uri {
        return Some(certificate.valid_uri_names().map(Vec::from).collect());
    }
    // The subject comes without the tag and length of its sequence.
    let subject = yasna::construct_der(|writer| {
        writer.write_sequence(|writer| writer.next().write_der(certificate.subject()));
    });
    let attributes = yasna::parse_der(&subject, |reader| {
        reader.collect_sequence_of(|part| {
            part.collect_set_of(|attribute| {
                attribute
                    .read_sequence(|reader| Ok((reader.next().read_oid()?, reader.next().read_tagged_der()?)))
            })
        })
    });
    let text = |value: TaggedDerValue| {
        [TAG_UTF8STRING, TAG_PRINTABLESTRING, TAG_IA5STRING]
            .contains(&value.tag())
            .then(|| value.value().to_vec())
    };
    let attributes = attributes.ok()?.into_iter().flatten();
    attributes
        .filter(|(kind, _)| kind.components()[..] == COMMON_NAME)
        .map(|(_, value)| text(value))
        .collect()
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DistinguishedName, DnType, DnValue, KeyPair, SanType};

    use super::*;

    fn bearer(field: NameField, common_names: &[DnValue], uris: &[&str]) -> Result<Bearer, String> {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, "admin");
        // A second entry of the same type would replace the first.
        let types = [DnType::CommonName, DnType::CustomDnType(COMMON_NAME.to_vec())];
        types
            .into_iter()
            .zip(common_names)
            .for_each(|(kind, name)| params.distinguished_name.push(kind, name.clone()));
        params.subject_alt_names = uris.iter().map(|uri| SanType::URI((*uri).try_into().unwrap())).collect();
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        CertificateUsers { field, is_of_proxy: Arc::new(|_| false) }.bearer(&[certificate.der().clone()])
    }

    fn user(name: &str) -> Result<Bearer, String> {
        Ok(Bearer::User(name.as_bytes().into()))
    }

    #[test]
    fn only_the_chosen_field_names_the_user() {
        let (names, uris) = (["bücher".into()], ["spiffe://example.org/shop"]);
        assert_eq!(bearer(NameField::CommonName, &names, &uris), user("bücher"));
        assert_eq!(bearer(NameField::Uri, &names, &uris), user(uris[0]));
        assert_eq!(bearer(NameField::CommonName, &["x".repeat(255).into()], &[]), user(&"x".repeat(255)));
    }

    #[test]
    fn a_missing_empty_overlong_odd_or_ambiguous_name_is_refused() {
        let wide = DnValue::BmpString("shop".try_into().unwrap());
        let cases: [(&[DnValue], &str); 8] = [
            (&[], "it has none"),
            (&["".into()], "that is empty"),
            (&["x".repeat(256).into()], "more than 255 bytes"),
            (&["admin\0.example.org".into()], "control character"),
            (&["shop\r\n+OK".into()], "control character"),
            (&["the shop".into()], "a space"),
            (&["shop".into(), "admin".into()], "it has several"),
            (&["shop".into(), wide], "cannot be read"),
        ];
        for (names, why) in cases {
            assert!(bearer(NameField::CommonName, names, &["a:b"]).unwrap_err().contains(why), "{names:?}");
        }
        assert!(bearer(NameField::Uri, &["shop".into()], &[]).unwrap_err().contains("it has none"));
        assert!(bearer(NameField::Uri, &[], &["a:b", "a:c"]).unwrap_err().contains("it has several"));
    }
}
