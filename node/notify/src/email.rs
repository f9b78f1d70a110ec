//! A mail in plain text, by SMTP.

use lettre::{
    Address, AsyncSmtpTransport, AsyncTransport as _, Message, Tokio1Executor,
    message::{
        Mailbox,
        header::{ContentType, HeaderName, HeaderValue},
    },
    transport::smtp::{
        self,
        authentication::Credentials,
        client::{Certificate, Tls, TlsParameters},
    },
};
use tokio::task::spawn_blocking;
use umbel_core::alert::{Failure, Smtp, SmtpTls};

use crate::text::Text;

pub(crate) async fn send(server: &Smtp, key: &str, text: &Text) -> Result<(), Failure> {
    let mail = mail(server, key, text)?;
    let settings = server.clone();
    // It reads the system's authorities from the disk.
    let tls = spawn_blocking(move || tls(&settings)).await;
    let tls = tls.map_err(|error| Failure::transient(error.to_string()))?;
    let tls = tls.map_err(|error| Failure::permanent(error.to_string()))?;
    // "Dangerous" is that it has no TLS unless it is given some.
    let mut transport = AsyncSmtpTransport::<Tokio1Executor>::builder_dangerous(&server.host)
        .port(server.port)
        .tls(tls);
    if let Some((user, password)) = server.login.clone() {
        transport = transport.credentials(Credentials::new(user, password));
    }
    let sent = transport.build::<Tokio1Executor>().send(mail).await;
    sent.map(drop).map_err(|error| Failure {
        detail: error.to_string(),
        is_permanent: error.is_permanent(),
        retry_after: None,
    })
}

fn mail(server: &Smtp, key: &str, text: &Text) -> Result<Message, Failure> {
    let from = mailbox(&server.from)?;
    // RFC 3834: nobody's note of absence answers it.
    let automatic = HeaderName::new_from_ascii_str("Auto-Submitted");
    let mut mail = Message::builder()
        .message_id(Some(format!("<{key}@{}>", from.email.domain())))
        .from(from)
        .subject(&text.title)
        .header(ContentType::TEXT_PLAIN)
        .raw_header(HeaderValue::new(automatic, "auto-generated".to_owned()));
    for to in &server.to {
        mail = mail.to(mailbox(to)?);
    }
    let mail = mail.body(text.plain() + "\n");
    mail.map_err(|error| Failure::permanent(error.to_string()))
}

/// A name may hold what the grammar of headers would want in quotes.
fn mailbox(said: &str) -> Result<Mailbox, Failure> {
    let named = said
        .strip_suffix('>')
        .and_then(|rest| rest.rsplit_once('<'));
    let (name, address) = named.unwrap_or(("", said));
    let address = address.parse::<Address>();
    let address = address.map_err(|error| Failure::permanent(format!("`{said}`: {error}")))?;
    let name = name.trim().trim_matches('"');
    Ok(Mailbox::new(
        (!name.is_empty()).then(|| name.to_owned()),
        address,
    ))
}

fn tls(server: &Smtp) -> Result<Tls, smtp::Error> {
    let way = match server.tls {
        SmtpTls::None => return Ok(Tls::None),
        SmtpTls::StartTls => Tls::Required,
        SmtpTls::Implicit => Tls::Wrapper,
    };
    let mut parameters = TlsParameters::builder(server.host.clone());
    if let Some(ca) = &server.ca {
        parameters = parameters.add_root_certificate(Certificate::from_pem(ca.as_bytes())?);
    }
    parameters.build_rustls().map(way)
}
