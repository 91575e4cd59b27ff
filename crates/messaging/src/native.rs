//! The librdkafka functions that the rdkafka crate does not wrap.
#![expect(unsafe_code, reason = "the rdkafka crate has no safe functions for this")]

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::{CStr, CString},
    ptr,
    time::Duration,
};

use rdkafka::{
    ClientContext,
    bindings::{self as c, rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR_NO_ERROR as NO_ERROR},
    client::Client,
    error::{KafkaError, KafkaResult, RDKafkaErrorCode},
    message::BorrowedMessage,
};

/// The successful result of an admin request.
struct Response(*mut c::rd_kafka_event_t);

impl Drop for Response {
    fn drop(&mut self) {
        // SAFETY: This value owns the event.
        unsafe { c::rd_kafka_event_destroy(self.0) }
    }
}

/// Lets `send` start an admin request with the given options and queue, and blocks until its result arrives.
fn request(
    client: &Client<impl ClientContext>,
    timeout: Duration,
    send: impl FnOnce(*mut c::rd_kafka_AdminOptions_t, *mut c::rd_kafka_queue_t),
) -> KafkaResult<Response> {
    let timeout_ms = timeout.as_millis() as i32;
    // SAFETY: The client outlives this call. librdkafka copies the options, and keeps its own reference to the queue.
    unsafe {
        let options =
            c::rd_kafka_AdminOptions_new(client.native_ptr(), c::rd_kafka_admin_op_t::RD_KAFKA_ADMIN_OP_ANY);
        c::rd_kafka_AdminOptions_set_request_timeout(options, timeout_ms, ptr::null_mut(), 0);
        let queue = c::rd_kafka_queue_new(client.native_ptr());
        send(options, queue);
        let event = c::rd_kafka_queue_poll(queue, timeout_ms * 2);
        c::rd_kafka_AdminOptions_destroy(options);
        c::rd_kafka_queue_destroy(queue);

        if event.is_null() {
            return Err(KafkaError::AdminOp(RDKafkaErrorCode::OperationTimedOut));
        }
        let response = Response(event);
        check(c::rd_kafka_event_error(event)).map(|()| response)
    }
}

fn check(code: c::rd_kafka_resp_err_t) -> KafkaResult<()> {
    if code == NO_ERROR { Ok(()) } else { Err(KafkaError::AdminOp(code.into())) }
}

/// Returns `None` if the broker has no topic ids. Blocks for up to `timeout`.
pub(crate) fn topic_id(
    client: &Client<impl ClientContext>,
    topic: &str,
    timeout: Duration,
) -> KafkaResult<Option<u128>> {
    let name = CString::new(topic)?;
    // SAFETY: librdkafka copies the name and the collection. The other pointers are valid while `response` lives.
    // `rd_kafka_error_code` accepts null.
    unsafe {
        let response = request(client, timeout, |options, queue| {
            let topics = c::rd_kafka_TopicCollection_of_topic_names(&mut name.as_ptr(), 1);
            c::rd_kafka_DescribeTopics(client.native_ptr(), topics, options, queue);
            c::rd_kafka_TopicCollection_destroy(topics);
        })?;

        let mut count = 0;
        let result = c::rd_kafka_event_DescribeTopics_result(response.0);
        let topics = c::rd_kafka_DescribeTopics_result_topics(result, &mut count);
        if count == 0 {
            return Err(KafkaError::AdminOp(RDKafkaErrorCode::UnknownTopicOrPartition));
        }
        check(c::rd_kafka_error_code(c::rd_kafka_TopicDescription_error(*topics)))?;

        let id = c::rd_kafka_TopicDescription_topic_id(*topics);
        let high = u128::from(c::rd_kafka_Uuid_most_significant_bits(id).cast_unsigned());
        let low = u128::from(c::rd_kafka_Uuid_least_significant_bits(id).cast_unsigned());
        Ok(Some(high << 64 | low).filter(|id| *id != 0))
    }
}

/// A topic to create. A count of -1 selects the broker's default.
#[derive(Clone)]
pub(crate) struct NewTopic {
    pub(crate) name: String,
    pub(crate) partitions: i32,
    pub(crate) replication: i32,
    pub(crate) configs: BTreeMap<String, String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Creation {
    Apply,
    ValidateOnly,
}

pub(crate) struct TopicRefusal {
    pub(crate) code: RDKafkaErrorCode,
    pub(crate) reason: String,
}

/// Unlike the rdkafka crate's function, this keeps the broker's reason for a refusal. Blocks for up to `timeout`.
pub(crate) fn create_topic(
    client: &Client<impl ClientContext>,
    topic: &NewTopic,
    creation: Creation,
    timeout: Duration,
) -> KafkaResult<Option<TopicRefusal>> {
    let name = CString::new(topic.name.as_str())?;
    let mut configs = BTreeMap::new();
    for (key, value) in &topic.configs {
        configs.insert(CString::new(key.as_str())?, CString::new(value.as_str())?);
    }
    let mut message = [0; 256];

    // SAFETY: librdkafka copies the strings and the new topic, and ends `message` with NUL. The other pointers are
    // valid while `response` lives. A result with an error always has a text.
    unsafe {
        let NewTopic { partitions, replication, .. } = *topic;
        let mut new = c::rd_kafka_NewTopic_new(
            name.as_ptr(),
            partitions,
            replication,
            message.as_mut_ptr(),
            message.len(),
        );
        if new.is_null() {
            return Err(KafkaError::AdminOpCreation(
                CStr::from_ptr(message.as_ptr()).to_string_lossy().into(),
            ));
        }
        for (key, value) in &configs {
            c::rd_kafka_NewTopic_set_config(new, key.as_ptr(), value.as_ptr());
        }

        let response = request(client, timeout, |options, queue| {
            let validate_only = i32::from(creation == Creation::ValidateOnly);
            c::rd_kafka_AdminOptions_set_validate_only(options, validate_only, ptr::null_mut(), 0);
            c::rd_kafka_CreateTopics(client.native_ptr(), &mut new, 1, options, queue);
            c::rd_kafka_NewTopic_destroy(new);
        })?;

        let mut count = 0;
        let results = c::rd_kafka_CreateTopics_result_topics(
            c::rd_kafka_event_CreateTopics_result(response.0),
            &mut count,
        );
        if count == 0 {
            return Err(KafkaError::AdminOp(RDKafkaErrorCode::BadMessage));
        }
        let code = c::rd_kafka_topic_result_error(*results);
        Ok((code != NO_ERROR).then(|| TopicRefusal {
            code: code.into(),
            reason: CStr::from_ptr(c::rd_kafka_topic_result_error_string(*results)).to_string_lossy().into(),
        }))
    }
}

/// Returns the log start offset from the partition's latest fetch response, without a request.
pub(crate) fn fetched_log_start(
    client: &Client<impl ClientContext>,
    topic: &str,
    partition: i32,
) -> Option<i64> {
    let name = CString::new(topic).ok()?;
    let mut start = -1;
    let mut end = -1;
    // SAFETY: All pointers are valid during the call.
    unsafe {
        c::rd_kafka_get_watermark_offsets(client.native_ptr(), name.as_ptr(), partition, &mut start, &mut end)
    };
    (start >= 0).then_some(start)
}

/// Creates librdkafka's handles for the partition and its topic. Without the topic's handle, it silently skips a pause.
pub(crate) fn register_partition(client: &Client<impl ClientContext>, topic: &str, partition: i32) {
    // `rd_kafka_get_watermark_offsets` creates them if they are missing.
    fetched_log_start(client, topic, partition);
}

/// The broker that acknowledged `message`, if librdkafka knows it.
pub(crate) fn broker_of(message: &BorrowedMessage<'_>) -> Option<i32> {
    // SAFETY: The pointer is valid while `message` lives.
    let broker = unsafe { c::rd_kafka_message_broker_id(message.ptr()) };
    (broker >= 0).then_some(broker)
}

/// A consumer group's members and their assignment.
#[derive(Default)]
pub struct GroupDescription {
    /// Whether the group has members, and is not rebalancing.
    pub is_stable: bool,
    /// The client id and host of each member.
    pub members: Vec<String>,
    /// The topics of which a member has a partition.
    pub topics: BTreeSet<String>,
}

impl GroupDescription {
    /// Whether the members are known to read only other topics.
    #[must_use]
    pub fn omits(&self, topic: &str) -> bool {
        self.is_stable && !self.topics.is_empty() && !self.topics.contains(topic)
    }
}

/// Describes a group of the classic or the consumer protocol. Blocks for up to `timeout` per request.
///
/// This tries each broker, because librdkafka's own lookup of the coordinator does not suit a long-lived client. It
/// keeps a former coordinator in its cache, and uses freed memory if the lookup ends after the request has timed out.
pub(crate) fn describe_group(
    client: &Client<impl ClientContext>,
    group: &str,
    timeout: Duration,
) -> KafkaResult<GroupDescription> {
    let name = CString::new(group)?;
    let mut failure = KafkaError::AdminOp(RDKafkaErrorCode::NotCoordinator);
    for broker in broker_ids(client, timeout)? {
        match describe_group_at(client, broker, &name, timeout) {
            Ok(description) => return Ok(description),
            Err(KafkaError::AdminOp(RDKafkaErrorCode::NotCoordinator)) => {}
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

pub(crate) fn broker_ids(client: &Client<impl ClientContext>, timeout: Duration) -> KafkaResult<Vec<i32>> {
    // SAFETY: `nodes` has `count` elements, which are valid while `response` lives.
    unsafe {
        let response = request(client, timeout, |options, queue| {
            c::rd_kafka_DescribeCluster(client.native_ptr(), options, queue);
        })?;

        let mut count = 0;
        let result = c::rd_kafka_event_DescribeCluster_result(response.0);
        let nodes = c::rd_kafka_DescribeCluster_result_nodes(result, &mut count);
        Ok((0..count).map(|index| c::rd_kafka_Node_id(*nodes.add(index))).collect())
    }
}

fn describe_group_at(
    client: &Client<impl ClientContext>,
    broker: i32,
    name: &CStr,
    timeout: Duration,
) -> KafkaResult<GroupDescription> {
    // SAFETY: librdkafka copies the name. The other pointers are valid while `response` lives, and a member's strings
    // and assignment are never null. `rd_kafka_error_code` accepts null.
    unsafe {
        let response = request(client, timeout, |options, queue| {
            c::rd_kafka_AdminOptions_set_broker(options, broker, ptr::null_mut(), 0);
            c::rd_kafka_DescribeConsumerGroups(client.native_ptr(), &mut name.as_ptr(), 1, options, queue);
        })?;

        let mut count = 0;
        let result = c::rd_kafka_event_DescribeConsumerGroups_result(response.0);
        let groups = c::rd_kafka_DescribeConsumerGroups_result_groups(result, &mut count);
        if count == 0 {
            return Err(KafkaError::AdminOp(RDKafkaErrorCode::BadMessage));
        }
        let group = *groups;
        check(c::rd_kafka_error_code(c::rd_kafka_ConsumerGroupDescription_error(group)))?;

        let mut members = Vec::new();
        let mut topics = BTreeSet::new();
        for index in 0..c::rd_kafka_ConsumerGroupDescription_member_count(group) {
            let member = c::rd_kafka_ConsumerGroupDescription_member(group, index);
            let id = CStr::from_ptr(c::rd_kafka_MemberDescription_client_id(member));
            let host = CStr::from_ptr(c::rd_kafka_MemberDescription_host(member));
            members.push(format!("{}{}", id.to_string_lossy(), host.to_string_lossy()));

            let assignment = c::rd_kafka_MemberDescription_assignment(member);
            let Some(list) = c::rd_kafka_MemberAssignment_partitions(assignment).as_ref() else { continue };
            for position in 0..list.cnt as usize {
                topics
                    .insert(CStr::from_ptr((*list.elems.add(position)).topic).to_string_lossy().into_owned());
            }
        }

        let state = c::rd_kafka_ConsumerGroupDescription_state(group);
        let is_stable = state == c::rd_kafka_consumer_group_state_t::RD_KAFKA_CONSUMER_GROUP_STATE_STABLE;
        Ok(GroupDescription { is_stable, members, topics })
    }
}
