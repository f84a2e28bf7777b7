//! Handlers that add, test, list and remove alerts, and set the thresholds of the protections.

use std::sync::Arc;

use cairn_admin_api::Empty;
use cairn_admin_api::api::alert::{AddAlertRequest, Alert, AlertFormat, AlertRequest, Alerts, ThresholdRequest};
use cairn_admin_api::api::verdict::Protection;
use cairn_events::{TargetError, TargetSettings};
use cairn_state_machine::rows::alert::{ALERT_SETTINGS_BYTES_MAX, ALERTS_MAX, AlertSettingsRow};
use cairn_state_machine::rows::target::validate_target_name;
use cairn_state_machine::rows::trail::SecurityEventsRow;
use cairn_state_machine::{Operation, Row as _};
use futures::future::join_all;

use crate::alerts::{Monitor, Receiver};
use crate::api_error::{Result, commit, conflict, invalid, not_found, refuse_in_drill};

const THRESHOLD_SECONDS_MAX: u64 = 365 * 24 * 3600;

async fn settings_to_change(monitor: &Monitor) -> Result<AlertSettingsRow> {
    let view = monitor.status.client.read().await?;
    refuse_in_drill(&view)?;
    Ok(AlertSettingsRow::read(&view)?)
}

fn security_events(monitor: &Monitor) -> Result<SecurityEventsRow> {
    Ok(SecurityEventsRow::get(&monitor.status.client.read_stale(), &())?.unwrap_or_default())
}

async fn store(monitor: &Monitor, settings: AlertSettingsRow) -> Result<Empty> {
    commit(&monitor.status.client, vec![Operation::SetAlerts(settings.clone())]).await?;
    monitor.describe(&settings);
    Ok(Empty {})
}

pub(super) async fn list(monitor: Arc<Monitor>, _: Empty) -> Result<Alerts> {
    let settings = AlertSettingsRow::read(&monitor.status.client.read().await?)?;
    let thresholds = Protection::ALL.map(|it| (it.to_string(), monitor.status.threshold(&settings, it).as_secs()));
    Ok(Alerts { alerts: monitor.describe(&settings), thresholds: thresholds.into() })
}

/// The name of the format, followed by a number if that is taken. The host is not used, because it can be a part of the secret. If the
/// same alert exists already, this is its name, so that a repeated command does not cause duplicate messages.
fn default_name(monitor: &Monitor, settings: &AlertSettingsRow, format: AlertFormat, url: &str) -> String {
    for (name, encrypted) in &settings.alerts {
        let receiver = monitor.targets.decrypt_alert::<Receiver>(name, encrypted);
        if receiver.is_ok_and(|receiver| receiver.format == format && receiver.webhook.url == url) {
            return name.clone();
        }
    }
    let (mut name, mut number) = (format.to_string(), 1);
    while settings.alerts.contains_key(&name) {
        number += 1;
        name = format!("{format}-{number}");
    }
    name
}

pub(super) async fn add(monitor: Arc<Monitor>, request: AddAlertRequest) -> Result<Alert> {
    let AddAlertRequest { url, name, format, token, ca_pem } = request;
    let host = url.split('/').nth(2).unwrap_or_default();
    let guessed = [AlertFormat::Ntfy, AlertFormat::Slack].into_iter().find(|format| host.contains(&format.to_string()));
    let format = format.or(guessed).unwrap_or(AlertFormat::Json);
    let mut settings = settings_to_change(&monitor).await?;
    let name = name.unwrap_or_else(|| default_name(&monitor, &settings, format, &url));
    validate_target_name(&name).map_err(|rule| invalid(format_args!("an alert is named like a target: {rule}")))?;
    let webhook = TargetSettings { url, token, ca_pem, ..TargetSettings::default() };
    let receiver =
        Receiver { format, webhook, earlier_events: Some(security_events(&monitor)?.count).filter(|count| *count > 0) };
    if settings.alerts.insert(name.clone(), monitor.targets.encrypt_alert(&name, &receiver).into()).is_some() {
        return Err(conflict(format_args!("the alert {name} exists; remove it, or choose another name with --name")));
    }
    if settings.alerts.len() > ALERTS_MAX || settings.weight() > ALERT_SETTINGS_BYTES_MAX {
        return Err(conflict(format_args!(
            "there can be at most {ALERTS_MAX} alerts, with 64 KiB of URLs and certificates in all"
        )));
    }
    monitor.test(&receiver).await.map_err(|error| match error {
        TargetError::Invalid(reason) => invalid(reason),
        error => conflict(format_args!("the alert was not added, because its test failed: {error}")),
    })?;
    monitor.record(&name, Ok(()));
    store(&monitor, settings).await?;
    Ok(Alert { name, format: Some(format), error: None })
}

pub(super) async fn test(monitor: Arc<Monitor>, _: Empty) -> Result<Alerts> {
    let settings = settings_to_change(&monitor).await?;
    if settings.alerts.is_empty() {
        return Err(conflict("there is no alert: see `cairn alert add --help`"));
    }
    let tests = settings
        .alerts
        .iter()
        .map(|(name, encrypted)| async { monitor.test(&monitor.targets.decrypt_alert(name, encrypted)?).await });
    for (result, name) in join_all(tests).await.into_iter().zip(settings.alerts.keys()) {
        monitor.record(name, result);
    }
    let alerts = monitor.describe(&settings);
    Ok(Alerts { alerts, ..list(monitor, Empty {}).await? })
}

pub(super) async fn remove(monitor: Arc<Monitor>, AlertRequest { name }: AlertRequest) -> Result<Empty> {
    let mut settings = settings_to_change(&monitor).await?;
    // The error does not quote the name, because the user may have passed the alert's URL by mistake.
    let removed = settings.alerts.remove(&name);
    let removed = removed.ok_or_else(|| not_found("there is no alert with this name: see `cairn alert ls`"))?;
    // Send this first, or the caller could suppress it by closing the connection. An unreachable alert must stay removable.
    if let Err(error) = monitor.announce_removal(&name, &removed, &security_events(&monitor)?).await {
        tracing::warn!(alert = name, %error, "cannot tell the receiver of an alert that it is removed");
    }
    store(&monitor, settings).await
}

pub(super) async fn set_threshold(monitor: Arc<Monitor>, request: ThresholdRequest) -> Result<Empty> {
    if request.protection == Protection::Other || !(1..=THRESHOLD_SECONDS_MAX).contains(&request.seconds) {
        return Err(invalid(
            "a threshold is for backup, replication, scrub, certificate or standby, and from a second to a year",
        ));
    }
    let mut settings = settings_to_change(&monitor).await?;
    settings.thresholds.insert(request.protection.to_string(), request.seconds);
    store(&monitor, settings).await
}
