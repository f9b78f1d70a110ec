//! Plain-text email over SMTP.
//!
//! This module drives the connection itself, because lettre's transport aborts the whole message if
//! one recipient is rejected.

use lettre::{
    Address, Message,
    message::{
        Mailbox,
        header::{ContentType, HeaderName, HeaderValue, MIME_VERSION_1_0},
    },
    transport::smtp::{
        self,
        authentication::{Credentials, DEFAULT_MECHANISMS},
        client::{AsyncSmtpConnection, Certificate, TlsParameters},
        commands::{Data, Mail, Rcpt},
        extension::{ClientId, Extension, MailParameter},
    },
};
use tokio::{
    task::spawn_blocking,
    time::{Duration, timeout},
};
use umbel_core::alerts::{DeliveryError, Smtp, SmtpTls};

use crate::text::MessageText;

/// Applies to each address of the server.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Short, because the outcome is already known when `QUIT` is sent.
const QUIT_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) async fn send(
    server: &Smtp,
    idempotency_key: &str,
    text: &MessageText,
) -> Result<(), DeliveryError> {
    umbel_web::outbound::check().map_err(DeliveryError::permanent)?;
    let from = parse_mailbox(&server.from)?;
    let to = server.to.iter().map(|to| parse_mailbox(to));
    let mut to = to.collect::<Result<Vec<_>, _>>()?;

    let settings = server.clone();
    // Loads the system's CA certificates from disk.
    let tls = spawn_blocking(move || tls_parameters(&settings)).await;
    let tls = tls.map_err(|error| DeliveryError::transient(error.to_string()))?;
    let tls = tls.map_err(|error| DeliveryError::permanent(error.to_string()))?;
    let mut connection = Box::pin(connect(server, tls, &from))
        .await
        .map_err(|error| to_delivery_error(&error))?;

    // RFC 6531, 3.2: only a server that offers SMTPUTF8 may be sent such an address.
    let has_utf8 = connection
        .server_info()
        .supports_feature(Extension::SmtpUtfEight);
    let unsupported = to.extract_if(.., |to| !has_utf8 && !to.email.user().is_ascii());
    let reason = "the server does not support SMTPUTF8, which this address needs";
    let mut failures: Vec<_> = unsupported
        .map(|to| (to.email, DeliveryError::permanent(reason)))
        .collect();

    let result = if to.is_empty() {
        Ok(Vec::new())
    } else {
        transfer(&mut connection, &mail(from, to, idempotency_key, text)?).await
    };
    drop(timeout(QUIT_TIMEOUT, connection.abort()).await);
    failures.extend(result.map_err(|error| to_delivery_error(&error))?);
    if failures.is_empty() {
        return Ok(());
    }

    let recipient_count = server.to.len();
    let details = failures
        .iter()
        .map(|(to, error)| format!("{to}: {}", error.detail));
    let delivered_count = recipient_count.saturating_sub(failures.len());
    Err(DeliveryError {
        detail: format!(
            "the message reached {delivered_count} of {recipient_count} recipients; {}",
            details.collect::<Vec<_>>().join("; ")
        ),
        // A retry would send duplicates to the accepted recipients.
        is_permanent: delivered_count > 0 || failures.iter().all(|(_, error)| error.is_permanent),
        retry_after: None,
    })
}

async fn connect(
    server: &Smtp,
    tls: Option<TlsParameters>,
    from: &Mailbox,
) -> Result<AsyncSmtpConnection, smtp::Error> {
    // Relays such as Google's reject a greeting with a loopback address or `localhost`.
    let hello_name = ClientId::Domain(from.email.domain().to_owned());
    let address = (server.host.as_str(), server.port);
    let implicit_tls = tls.clone().filter(|_| server.tls == SmtpTls::Implicit);
    let mut connection = AsyncSmtpConnection::connect_tokio1(
        address,
        Some(CONNECT_TIMEOUT),
        &hello_name,
        implicit_tls,
        None,
    )
    .await?;

    if let Some(tls) = tls.filter(|_| server.tls == SmtpTls::StartTls) {
        // Fails if the server does not offer STARTTLS.
        connection.starttls(tls, &hello_name).await?;
    }
    if let Some((user, password)) = server.login.clone() {
        connection
            .auth(DEFAULT_MECHANISMS, &Credentials::new(user, password))
            .await?;
    }
    Ok(connection)
}

/// Sends the message to the accepted recipients and returns the rejected ones.
async fn transfer(
    connection: &mut AsyncSmtpConnection,
    mail: &Message,
) -> Result<Vec<(Address, DeliveryError)>, smtp::Error> {
    let envelope = mail.envelope();
    let bytes = mail.formatted();
    // Text is encoded: only an address can be beyond ASCII (RFC 6531).
    let options = Vec::from_iter((!bytes.is_ascii()).then_some(MailParameter::SmtpUtfEight));
    connection
        .command(Mail::new(envelope.from().cloned(), options))
        .await?;

    let mut failures = Vec::new();
    for to in envelope.to() {
        match connection.command(Rcpt::new(to.clone(), Vec::new())).await {
            Ok(_) => {},
            Err(error) if error.status().is_some() => {
                failures.push((to.clone(), to_delivery_error(&error)));
            },
            Err(error) => return Err(error),
        }
    }

    if failures.len() < envelope.to().len() {
        connection.command(Data).await?;
        connection.message(&bytes).await?;
    }
    Ok(failures)
}

fn to_delivery_error(error: &smtp::Error) -> DeliveryError {
    DeliveryError {
        detail: error.to_string(),
        is_permanent: error.is_permanent(),
        retry_after: None,
    }
}

fn mail(
    from: Mailbox,
    to: Vec<Mailbox>,
    idempotency_key: &str,
    text: &MessageText,
) -> Result<Message, DeliveryError> {
    // RFC 3834: suppress out-of-office replies.
    let auto_submitted = HeaderName::new_from_ascii_str("Auto-Submitted");
    let mut mail = Message::builder()
        .message_id(Some(format!("<{idempotency_key}@{}>", from.email.domain())))
        .from(from)
        .subject(&text.title)
        .header(MIME_VERSION_1_0)
        .header(ContentType::TEXT_PLAIN)
        .raw_header(HeaderValue::new(
            auto_submitted,
            "auto-generated".to_owned(),
        ));
    for to in to {
        mail = mail.to(to);
    }

    let mail = mail.body(text.plain_text() + "\n");
    mail.map_err(|error| DeliveryError::permanent(error.to_string()))
}

/// Parses a mailbox. The display name may contain characters that a header would have to quote.
fn parse_mailbox(text: &str) -> Result<Mailbox, DeliveryError> {
    let name_and_address = text
        .strip_suffix('>')
        .and_then(|rest| rest.rsplit_once('<'));
    let (name, address) = name_and_address.unwrap_or(("", text));

    // Punycode needs no SMTPUTF8.
    let ascii = address
        .rsplit_once('@')
        .and_then(|(user, domain)| Some(format!("{user}@{}", idna::domain_to_ascii(domain).ok()?)));
    let address = ascii.as_deref().unwrap_or(address).parse::<Address>();
    let address =
        address.map_err(|error| DeliveryError::permanent(format!("`{text}`: {error}")))?;

    let name = name.trim().trim_matches('"');
    Ok(Mailbox::new(
        (!name.is_empty()).then(|| name.to_owned()),
        address,
    ))
}

fn tls_parameters(server: &Smtp) -> Result<Option<TlsParameters>, smtp::Error> {
    if server.tls == SmtpTls::None {
        return Ok(None);
    }
    let mut parameters = TlsParameters::builder(server.host.clone());
    if let Some(ca) = &server.ca {
        parameters = parameters.add_root_certificate(Certificate::from_pem(ca.as_bytes())?);
    }
    parameters.build_rustls().map(Some)
}
