//! The librdkafka functions that the rdkafka crate does not wrap.
#![expect(unsafe_code, reason = "the rdkafka crate has no safe functions for this")]

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::{CStr, CString},
    ptr,
    time::Duration,
};

use rdkafka::{
    ClientContext, TopicPartitionList,
    bindings::{self as c, rd_kafka_resp_err_t::RD_KAFKA_RESP_ERR_NO_ERROR as NO_ERROR},
    client::Client,
    error::{KafkaError, KafkaResult, RDKafkaErrorCode},
    message::BorrowedMessage,
};

use crate::{TopicPartition, offsets::METADATA, survey::GroupOffset};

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

/// A topic as the broker knows it now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TopicDescription {
    /// `None` if the broker has no topic ids.
    pub id: Option<u128>,
    /// The partition count.
    pub partitions: usize,
}

impl TopicDescription {
    /// Whether this topic was created after one with this id and count was deleted. Without ids, only a lower count
    /// shows that.
    #[must_use]
    pub fn replaces(self, id: Option<u128>, partitions: usize) -> bool {
        self.id.zip(id).map_or(self.partitions < partitions, |(own, other)| own != other)
    }
}

/// Returns `None` if the broker has no topic ids. Blocks for up to `timeout`.
pub(crate) fn topic_id(
    client: &Client<impl ClientContext>,
    topic: &str,
    timeout: Duration,
) -> KafkaResult<Option<u128>> {
    let found = describe_topics(client, None, &BTreeSet::from([topic.to_owned()]), timeout)?.remove(topic);
    Ok(found.ok_or(KafkaError::AdminOp(RDKafkaErrorCode::UnknownTopicOrPartition))??.id)
}

/// Sends one Metadata request to `broker`, or else to any. Its response also updates the client's own metadata. Blocks
/// for up to `timeout`.
pub(crate) fn describe_topics(
    client: &Client<impl ClientContext>,
    broker: Option<i32>,
    topics: &BTreeSet<String>,
    timeout: Duration,
) -> KafkaResult<BTreeMap<String, KafkaResult<TopicDescription>>> {
    let names = topics.iter().map(|topic| CString::new(topic.as_str())).collect::<Result<Vec<_>, _>>()?;
    let mut pointers = Vec::from_iter(names.iter().map(|name| name.as_ptr()));
    // SAFETY: librdkafka copies the names and the collection. The other pointers are valid while `response` lives. An
    // element of `found` is null if the broker has omitted its topic. `rd_kafka_error_code` accepts null.
    unsafe {
        let response = request(client, timeout, |options, queue| {
            if let Some(broker) = broker {
                c::rd_kafka_AdminOptions_set_broker(options, broker, ptr::null_mut(), 0);
            }
            let topics = c::rd_kafka_TopicCollection_of_topic_names(pointers.as_mut_ptr(), pointers.len());
            c::rd_kafka_DescribeTopics(client.native_ptr(), topics, options, queue);
            c::rd_kafka_TopicCollection_destroy(topics);
        })?;

        let mut count = 0;
        let result = c::rd_kafka_event_DescribeTopics_result(response.0);
        let found = c::rd_kafka_DescribeTopics_result_topics(result, &mut count);
        let mut described = BTreeMap::new();
        for topic in (0..count).map(|index| *found.add(index)).filter(|topic| !topic.is_null()) {
            let name = CStr::from_ptr(c::rd_kafka_TopicDescription_name(topic));
            let description =
                check(c::rd_kafka_error_code(c::rd_kafka_TopicDescription_error(topic))).map(|()| {
                    let id = c::rd_kafka_TopicDescription_topic_id(topic);
                    let high = u128::from(c::rd_kafka_Uuid_most_significant_bits(id).cast_unsigned());
                    let low = u128::from(c::rd_kafka_Uuid_least_significant_bits(id).cast_unsigned());
                    let mut partitions = 0;
                    c::rd_kafka_TopicDescription_partitions(topic, &mut partitions);
                    TopicDescription { id: Some(high << 64 | low).filter(|id| *id != 0), partitions }
                });
            described.insert(name.to_string_lossy().into_owned(), description);
        }
        Ok(described)
    }
}

/// The cluster id in the client's latest Metadata response. This does not block. The rdkafka crate's function would
/// leak the string.
pub(crate) fn cached_cluster_id(client: &Client<impl ClientContext>) -> Option<String> {
    // SAFETY: librdkafka returns null or a new string, which its own allocator must free.
    unsafe {
        let id = c::rd_kafka_clusterid(client.native_ptr(), 0);
        if id.is_null() {
            return None;
        }
        let copy = CStr::from_ptr(id).to_string_lossy().into_owned();
        c::rd_kafka_mem_free(client.native_ptr(), id.cast());
        Some(copy)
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
    /// The client id of each member.
    pub client_ids: Vec<String>,
    /// The partitions that a member owns.
    pub partitions: BTreeSet<TopicPartition>,
}

impl GroupDescription {
    /// Whether the members are known to read only other topics.
    #[must_use]
    pub fn omits(&self, topic: &str) -> bool {
        self.is_stable && !self.topics.is_empty() && !self.topics.contains(topic)
    }
}

/// Describes a group of the classic or the consumer protocol. Blocks for up to `timeout` per request.
pub(crate) fn describe_group(
    client: &Client<impl ClientContext>,
    group: &str,
    timeout: Duration,
) -> KafkaResult<GroupDescription> {
    let name = CString::new(group)?;
    at_coordinator(client, timeout, |broker| describe_group_at(client, broker, &name, timeout))
}

/// Returns the offsets that `group` has committed in `partitions`, by partition number. Blocks for up to `timeout` per
/// request.
///
/// `client` must have a `group.id`. Otherwise librdkafka follows a null pointer if a broker is not the coordinator.
pub(crate) fn group_offsets(
    client: &Client<impl ClientContext>,
    group: &str,
    partitions: &TopicPartitionList,
    timeout: Duration,
) -> KafkaResult<BTreeMap<i32, GroupOffset>> {
    let name = CString::new(group)?;
    // SAFETY: librdkafka copies the name, the list and `wanted`. The other pointers are valid while `response` lives.
    // An element's metadata has `metadata_size` bytes. `rd_kafka_error_code` accepts null.
    at_coordinator(client, timeout, |broker| unsafe {
        let response = request(client, timeout, |options, queue| {
            c::rd_kafka_AdminOptions_set_broker(options, broker, ptr::null_mut(), 0);
            let mut wanted = c::rd_kafka_ListConsumerGroupOffsets_new(name.as_ptr(), partitions.ptr());
            c::rd_kafka_ListConsumerGroupOffsets(client.native_ptr(), &mut wanted, 1, options, queue);
            c::rd_kafka_ListConsumerGroupOffsets_destroy(wanted);
        })?;

        let mut count = 0;
        let result = c::rd_kafka_event_ListConsumerGroupOffsets_result(response.0);
        let groups = c::rd_kafka_ListConsumerGroupOffsets_result_groups(result, &mut count);
        if count == 0 {
            return Err(KafkaError::AdminOp(RDKafkaErrorCode::BadMessage));
        }
        check(c::rd_kafka_error_code(c::rd_kafka_group_result_error(*groups)))?;

        let mut offsets = BTreeMap::new();
        let Some(list) = c::rd_kafka_group_result_partitions(*groups).as_ref() else { return Ok(offsets) };
        for element in (0..list.cnt as usize).map(|index| &*list.elems.add(index)) {
            check(element.err)?;
            let is_tracked = element.metadata_size == METADATA.len()
                && std::slice::from_raw_parts(element.metadata.cast::<u8>(), METADATA.len())
                    == METADATA.as_bytes();
            match element.offset {
                ..0 => None,
                offset if is_tracked => offsets.insert(element.partition, GroupOffset::Tracked(offset)),
                offset => offsets.insert(element.partition, GroupOffset::Reset(offset)),
            };
        }
        Ok(offsets)
    })
}

/// Sends a request about a group to each broker, until one is its coordinator.
///
/// librdkafka's own lookup of the coordinator does not suit a long-lived client. It keeps a former coordinator in its
/// cache, and uses freed memory if the lookup ends after the request has timed out.
fn at_coordinator<T>(
    client: &Client<impl ClientContext>,
    timeout: Duration,
    request_at: impl Fn(i32) -> KafkaResult<T>,
) -> KafkaResult<T> {
    let mut failure = KafkaError::AdminOp(RDKafkaErrorCode::NotCoordinator);
    for broker in broker_ids(client, timeout)? {
        match request_at(broker) {
            Ok(response) => return Ok(response),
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
        let mut client_ids = Vec::new();
        let mut partitions = BTreeSet::new();
        for index in 0..c::rd_kafka_ConsumerGroupDescription_member_count(group) {
            let member = c::rd_kafka_ConsumerGroupDescription_member(group, index);
            let id = CStr::from_ptr(c::rd_kafka_MemberDescription_client_id(member));
            let host = CStr::from_ptr(c::rd_kafka_MemberDescription_host(member));
            members.push(format!("{}{}", id.to_string_lossy(), host.to_string_lossy()));
            client_ids.push(id.to_string_lossy().into_owned());

            let assignment = c::rd_kafka_MemberDescription_assignment(member);
            let Some(list) = c::rd_kafka_MemberAssignment_partitions(assignment).as_ref() else { continue };
            for position in 0..list.cnt as usize {
                let owned = &*list.elems.add(position);
                let topic = CStr::from_ptr(owned.topic).to_string_lossy().into_owned();
                partitions.insert(TopicPartition { topic, partition: owned.partition });
            }
        }

        let state = c::rd_kafka_ConsumerGroupDescription_state(group);
        let is_stable = state == c::rd_kafka_consumer_group_state_t::RD_KAFKA_CONSUMER_GROUP_STATE_STABLE;
        let topics = partitions.iter().map(|owned| owned.topic.clone()).collect();
        Ok(GroupDescription { is_stable, members, topics, client_ids, partitions })
    }
}

/// A consumer group in the cluster's list.
pub struct GroupListing {
    /// The group's id.
    pub name: String,
    /// Whether the group is known to have no members.
    pub is_empty: bool,
}

/// Lists the consumer groups of all brokers, and fails unless every broker has answered. Blocks for up to `timeout`.
pub(crate) fn list_groups(
    client: &Client<impl ClientContext>,
    timeout: Duration,
) -> KafkaResult<Vec<GroupListing>> {
    // SAFETY: `errors` and `groups` each have `count` elements, which are valid while `response` lives.
    unsafe {
        let response = request(client, timeout, |options, queue| {
            c::rd_kafka_ListConsumerGroups(client.native_ptr(), options, queue);
        })?;

        let mut count = 0;
        let result = c::rd_kafka_event_ListConsumerGroups_result(response.0);
        let errors = c::rd_kafka_ListConsumerGroups_result_errors(result, &mut count);
        (0..count).try_for_each(|index| check(c::rd_kafka_error_code(*errors.add(index))))?;

        let groups = c::rd_kafka_ListConsumerGroups_result_valid(result, &mut count);
        let listings = (0..count).map(|index| *groups.add(index)).map(|group| GroupListing {
            name: CStr::from_ptr(c::rd_kafka_ConsumerGroupListing_group_id(group))
                .to_string_lossy()
                .into_owned(),
            is_empty: c::rd_kafka_ConsumerGroupListing_state(group)
                == c::rd_kafka_consumer_group_state_t::RD_KAFKA_CONSUMER_GROUP_STATE_EMPTY,
        });
        Ok(listings.collect())
    }
}

/// Returns true also if the broker does not report a login's rights. Blocks for up to `timeout`.
pub(crate) fn may_describe_cluster(
    client: &Client<impl ClientContext>,
    timeout: Duration,
) -> KafkaResult<bool> {
    // SAFETY: `allowed` is null or has `count` elements, which are valid while `response` lives.
    unsafe {
        let response = request(client, timeout, |options, queue| {
            c::rd_kafka_AdminOptions_set_include_authorized_operations(options, 1);
            c::rd_kafka_DescribeCluster(client.native_ptr(), options, queue);
        })?;

        let mut count = 0;
        let result = c::rd_kafka_event_DescribeCluster_result(response.0);
        let allowed = c::rd_kafka_DescribeCluster_result_authorized_operations(result, &mut count);
        let wanted = c::rd_kafka_AclOperation_t::RD_KAFKA_ACL_OPERATION_DESCRIBE;
        Ok(allowed.is_null() || (0..count).any(|index| *allowed.add(index) == wanted))
    }
}

/// Returns true also if the broker does not report a login's rights. Blocks for up to `timeout`.
pub(crate) fn may_read_topic(
    client: &Client<impl ClientContext>,
    topic: &str,
    timeout: Duration,
) -> KafkaResult<bool> {
    let name = CString::new(topic)?;
    // SAFETY: librdkafka copies the name and the collection. `allowed` is null or has `count` elements. All pointers
    // are valid while `response` lives. `rd_kafka_error_code` accepts null.
    unsafe {
        let response = request(client, timeout, |options, queue| {
            c::rd_kafka_AdminOptions_set_include_authorized_operations(options, 1);
            let topics = c::rd_kafka_TopicCollection_of_topic_names(&mut name.as_ptr(), 1);
            c::rd_kafka_DescribeTopics(client.native_ptr(), topics, options, queue);
            c::rd_kafka_TopicCollection_destroy(topics);
        })?;

        let mut count = 0;
        let result = c::rd_kafka_event_DescribeTopics_result(response.0);
        let topics = c::rd_kafka_DescribeTopics_result_topics(result, &mut count);
        if count == 0 || (*topics).is_null() {
            return Err(KafkaError::AdminOp(RDKafkaErrorCode::UnknownTopicOrPartition));
        }
        check(c::rd_kafka_error_code(c::rd_kafka_TopicDescription_error(*topics)))?;

        let allowed = c::rd_kafka_TopicDescription_authorized_operations(*topics, &mut count);
        let wanted = c::rd_kafka_AclOperation_t::RD_KAFKA_ACL_OPERATION_READ;
        Ok(allowed.is_null() || (0..count).any(|index| *allowed.add(index) == wanted))
    }
}
