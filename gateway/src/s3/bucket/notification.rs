//! GetBucketNotificationConfiguration and PutBucketNotificationConfiguration. The state machine checks the targets, and
//! `cairn-events` delivers the events.

use std::collections::BTreeSet;

use cairn_state_machine::rows::config::{BucketConfig, CONFIG_BYTES_MAX, ConfigKind};
use cairn_state_machine::rows::notification::{
    EVENT_NAMES, NOTIFICATION_RULES_MAX, NotificationForm, NotificationRule, selects,
};
use cairn_state_machine::rows::target::validate_target_name;
use s3s::dto::{
    Event, FilterRule, GetBucketNotificationConfigurationOutput, LambdaFunctionConfiguration,
    NotificationConfiguration, NotificationConfigurationFilter, QueueConfiguration, S3KeyFilter, TopicConfiguration,
};
use s3s::{S3Result, s3_error};

use crate::authz::authorized_write::AuthorizedWrite;
use crate::authz::decision::Decision;
use crate::protocol::error::GatewayError;
use crate::protocol::names;

/// Prefixes of events that Cairn never sends. They are accepted, because MinIO's client `mc` subscribes to them by default.
const NEVER_SENT: [&str; 3] = ["s3:ObjectAccessed:", "s3:BucketCreated:", "s3:BucketRemoved:"];

pub fn get(decision: &Decision) -> Result<GetBucketNotificationConfigurationOutput, GatewayError> {
    let mut output = GetBucketNotificationConfigurationOutput::default();
    let Some(BucketConfig::Notification(rules)) = decision.config(ConfigKind::Notification)? else { return Ok(output) };
    for NotificationRule { id, form, arn, events, prefix, suffix, .. } in rules {
        let (id, events) = (Some(id).filter(|id| !id.is_empty()), events.into_iter().map(Event::from).collect());
        let filter_rules: Vec<_> = [("prefix", prefix), ("suffix", suffix)]
            .into_iter()
            .filter(|(_, value)| value.is_some())
            .map(|(name, value)| FilterRule { name: Some(name.to_owned().into()), value })
            .collect();
        let key = (!filter_rules.is_empty()).then_some(S3KeyFilter { filter_rules: Some(filter_rules) });
        let filter = key.map(|key| NotificationConfigurationFilter { key: Some(key) });
        match form {
            NotificationForm::Queue => {
                let rule = QueueConfiguration { id, events, filter, queue_arn: arn };
                output.queue_configurations.get_or_insert_default().push(rule);
            }
            NotificationForm::Topic => {
                let rule = TopicConfiguration { id, events, filter, topic_arn: arn };
                output.topic_configurations.get_or_insert_default().push(rule);
            }
            NotificationForm::Function => {
                let rule = LambdaFunctionConfiguration { id, events, filter, lambda_function_arn: arn };
                output.lambda_function_configurations.get_or_insert_default().push(rule);
            }
        }
    }
    Ok(output)
}

pub async fn put(mut authorized: AuthorizedWrite, input: NotificationConfiguration) -> Result<(), GatewayError> {
    match parse(input)? {
        rules if rules.is_empty() => authorized.remove_config(ConfigKind::Notification).await,
        rules => authorized.put_config(BucketConfig::Notification(rules)).await,
    }
}

fn parse(input: NotificationConfiguration) -> S3Result<Vec<NotificationRule>> {
    if input.event_bridge_configuration.is_some() {
        return Err(s3_error!(NotImplemented, "EventBridge is not implemented."));
    }
    let queues = input.queue_configurations.into_iter().flatten();
    let topics = input.topic_configurations.into_iter().flatten();
    let functions = input.lambda_function_configurations.into_iter().flatten();
    let rules = (queues.map(|it| rule(NotificationForm::Queue, it.id, it.queue_arn, it.events, it.filter)))
        .chain(topics.map(|it| rule(NotificationForm::Topic, it.id, it.topic_arn, it.events, it.filter)))
        .chain(
            functions.map(|it| rule(NotificationForm::Function, it.id, it.lambda_function_arn, it.events, it.filter)),
        )
        .collect::<S3Result<Vec<_>>>()?;
    let weight: usize = rules.iter().map(NotificationRule::weight).sum();
    if rules.len() > NOTIFICATION_RULES_MAX || weight > CONFIG_BYTES_MAX - 64 {
        return Err(s3_error!(InvalidArgument, "The configuration exceeds {NOTIFICATION_RULES_MAX} rules or 64 KiB."));
    }
    let mut ids = BTreeSet::new();
    if !rules.iter().all(|rule| rule.id.is_empty() || ids.insert(&rule.id)) {
        return Err(s3_error!(InvalidArgument, "The same ID is used for more than one rule."));
    }
    Ok(rules)
}

fn rule(
    form: NotificationForm,
    id: Option<String>,
    arn: String,
    events: Vec<Event>,
    filter: Option<NotificationConfigurationFilter>,
) -> S3Result<NotificationRule> {
    let target = target_name(&arn)
        .ok_or_else(|| s3_error!(InvalidArgument, "An ARN must have the form arn:cairn:sqs::TARGET:queue."))?
        .to_owned();
    let (id, events) = (id.unwrap_or_default(), events.into_iter().map(String::from).collect::<Vec<_>>());
    check_events(&events)?;
    if id.len() > 255 {
        return Err(s3_error!(InvalidArgument, "The ID of a rule is longer than 255 bytes."));
    }
    let mut rule = NotificationRule { id, form, arn, target, events, prefix: None, suffix: None };
    for FilterRule { name, value } in filter.and_then(|it| it.key?.filter_rules).unwrap_or_default() {
        let field = match name.map(|name| name.as_str().to_ascii_lowercase()).as_deref() {
            Some("prefix") => &mut rule.prefix,
            Some("suffix") => &mut rule.suffix,
            _ => return Err(s3_error!(InvalidArgument, "The name of a filter rule must be prefix or suffix.")),
        };
        if field.replace(value.unwrap_or_default()).is_some() {
            return Err(s3_error!(InvalidArgument, "A filter can have only one prefix and one suffix."));
        }
    }
    Ok(rule)
}

/// The target's name in an ARN. As in MinIO, it is in the account field. For tools that require an AWS-style ARN, it can be in
/// the last field instead.
fn target_name(arn: &str) -> Option<&str> {
    let ["arn", partition, _service, _region, account, .., resource] = arn.split(':').collect::<Vec<_>>()[..] else {
        return None;
    };
    let is_aws = partition == "aws" && account.len() == 12 && account.bytes().all(|byte| byte.is_ascii_digit());
    Some(if is_aws { resource } else { account }).filter(|name| validate_target_name(name).is_ok())
}

/// Refuses unknown event names, and a list that contains only events that are never sent.
pub fn check_events(events: &[String]) -> S3Result<()> {
    let is_sent = |event: &String| EVENT_NAMES.iter().any(|name| selects(event, name));
    let is_known = |event: &&String| is_sent(event) || NEVER_SENT.iter().any(|family| event.starts_with(family));
    match events.iter().find(|event| !is_known(event)) {
        Some(event) => {
            Err(s3_error!(InvalidArgument, "The event {} is not supported.", names::xml_text(event.clone())))
        }
        None if events.iter().any(is_sent) => Ok(()),
        None => Err(s3_error!(InvalidArgument, "At least one event must concern changes of objects.")),
    }
}
