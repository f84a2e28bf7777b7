//! The report of a disaster recovery, and the dialog that finishes it.

use cairn_admin_api::api::recovery::{AdoptionState, FinishRecoveryRequest, Recovery};
use cairn_admin_api::format::recovery::{cautions, deletions, report};
use cairn_admin_api::{Empty, endpoints};
use maud::{Markup, html};

use super::{REFRESH_SECONDS, action_button, plan_dialog};
use crate::context::Context;
use crate::error::Result;
use crate::reply::{Page, Reply, Section};
use crate::ui::{self, Command, Field, Form, Tone};
use crate::url::url;

pub async fn page(cx: &Context<'_>) -> Result<Reply> {
    let recovery = cx.admin(endpoints::GET_RECOVERY, &Empty {}).await?;
    let (description, actions) = match recovery.finished {
        Some(_) => ("The recovery is finished.", html! {}),
        None => (
            "No space is freed until the recovery is finished.",
            action_button(cx, "cairn:FinishRecovery", url!("recovery-finish"), "circle-check", "Finish the recovery"),
        ),
    };
    let fields = html! {
        dl.properties { @for (label, value) in report(&recovery) { dt { (label) } dd { (ui::message(&value)) } } }
        (Command::new("cairn recover status"))
    };
    let body = html! {
        (ui::header("Recovery", description, actions))
        div.stack { (blockers(&recovery)) (ui::card("Report", html! {}, fields)) }
    };
    Ok(Page::new(Section::Cluster, "Recovery", body).live(REFRESH_SECONDS).into())
}

fn blockers(recovery: &Recovery) -> Markup {
    html! {
        @if !recovery.blockers.is_empty() {
            (ui::notice(Tone::Warning, html! { strong { "It is not ready to be finished." } (messages(&recovery.blockers)) }))
        }
    }
}

fn messages(messages: &[String]) -> Markup {
    html! { ul { @for message in messages { li { (ui::message(message)) } } } }
}

pub async fn plan_finish(cx: &Context<'_>) -> Result<Reply> {
    let body = cx.admin(endpoints::GET_RECOVERY, &Empty {}).await.map(|recovery| {
        if recovery.finished.is_some() {
            return ui::notice(Tone::Good, "The recovery is already finished.");
        }
        if recovery.adoption.state != AdoptionState::Complete {
            return blockers(&recovery);
        }
        let command = Command::new("cairn recover finish").when("force", "true", |command| command.words("--force"));
        let form = Form::new(url!("recovery-finish", token = recovery.token), "Finish the recovery", command);
        form.confirm("finish").fields(html! {
            p { "Finishing deletes these permanently:" }
            (messages(&deletions(&recovery)))
            (ui::notice(Tone::Warning, messages(&cautions(&recovery))))
            (blockers(&recovery))
            @if !recovery.blockers.is_empty() { (Field::checkbox("force", "Finish anyway, and accept the loss", false)) }
        })
    });
    plan_dialog("Finish the recovery", body)
}

pub async fn finish(cx: &Context<'_>) -> Result<Reply> {
    let (token, force) = (cx.required("token")?.to_owned(), cx.parse("force")?.unwrap_or(false));
    cx.admin(endpoints::FINISH_RECOVERY, &FinishRecoveryRequest { token, force }).await?;
    Ok(Reply::done("The recovery is finished."))
}
