//! One-time login links. Link scanners and previews open links too, so a GET only shows a confirmation page.

use super::*;

/// Another node may change the access settings at the same time.
const ATTEMPTS_MAX: usize = 4;

/// The secret of a login link, from its URL or from the confirmation form.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct LinkSecret {
    secret: String,
}

impl LinkSecret {
    /// Whether this is the secret of `link`, and the link has not expired.
    fn opens(&self, link: &LoginLink) -> bool {
        *link.hash == hash_of_secret(&self.secret) && now() < Timestamp::from_nanos(link.until_ns)
    }
}

fn used_or_expired() -> Problem {
    Problem::unauthenticated(
        "This link was already used or has expired. The command mainstay ui login prints another.",
    )
}

/// The confirmation page of a one-time login link, which names the user. It does not consume the link.
pub async fn confirm(
    State(ui): State<Arc<Ui>>,
    context: RequestContext,
    Query(secret): Query<LinkSecret>,
) -> Result<Response, Problem> {
    let links = auth(&ui)?.settings().login_links;
    let link = links
        .iter()
        .find(|link| secret.opens(link))
        .ok_or_else(|| audited(&ui, used_or_expired()))?;

    let body = html! {
        section.panel.narrow.login {
            h1 { "Log in as " (link.name) "?" }
            p.muted { "The link works once. Continue only if you requested it yourself." }
            form method="post" action={ (ui.config.public_path) "/login/link" } {
                (csrf_field(&context))
                input type="hidden" name="secret" value=(secret.secret);
                div.buttons { button.primary { "Log in" } }
            }
        }
    };

    let shell = Shell {
        section: Section::None,
        namespace: None,
        title: "Log in",
        events: None,
    };
    Ok(shell.page(&ui, &context, &[], &body))
}

/// Consumes the link and starts a session.
pub async fn by_link(
    State(ui): State<Arc<Ui>>,
    Extension(Host(host)): Extension<Host>,
    Form(secret): Form<LinkSecret>,
) -> Result<Response, Problem> {
    let auth = auth(&ui)?;
    let mut last_error = String::new();

    // The link's removal is persisted before the session starts. That is a compare-and-swap, so a link works only once.
    for _ in 0..ATTEMPTS_MAX {
        let mut settings = auth.settings();
        let index = settings
            .login_links
            .iter()
            .position(|link| secret.opens(link))
            .ok_or_else(|| audited(&ui, used_or_expired()))?;
        let link = settings.login_links.remove(index);
        match auth.store(settings).await {
            Ok(()) => return start_session(&ui, &host, &session(auth, &link)?, "").await,
            Err(problem) => last_error = problem,
        }
    }

    Err(Problem::unavailable(format!(
        "Login is unavailable: {last_error}"
    )))
}

/// Begins a session for the creator of a login link. It has the roles that the creator had when the link was made, or
/// the key's current roles if the creator used a stored API key.
fn session(auth: &dyn AuthBackend, link: &LoginLink) -> Result<Session, Problem> {
    let caller = mainstay_access::Caller {
        kind: kind_of(&link.kind),
        name: link.name.clone(),
        key_id: String::new(),
        grants: link
            .grants
            .iter()
            .filter_map(|grant| grant.parse().ok())
            .collect(),
        until: Some(link.session_until_ns)
            .filter(|until| *until != 0)
            .map(Timestamp::from_nanos),
    };

    let csrf_token = CsrfToken::random().ok_or_else(Problem::no_randomness)?;
    let session = Session::begin(&caller, csrf_token.0, now());
    // Bootstrap admin keys have no row in the cluster.
    Ok(if auth.key(&link.key_id).is_none() {
        session
    } else {
        session.of_key(&link.key_id, &link.key_secret_hash)
    })
}
