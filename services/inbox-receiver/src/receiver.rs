//! The main loop. It starts the work that [`Delivery`] asks for, and passes the results back. It waits in one place
//! only, so a slow request or server delays nothing that does not depend on it.

use std::{
    pin::pin,
    time::{Duration, Instant},
};

use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use messaging::{
    Error, Received,
    consumer::{ConsumerOptions, ManualMember},
};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::{
    batch::Batch,
    clients::{Clients, Done},
    event::Partition,
    membership,
    partitions::Partitions,
    report::Reporter,
    rules::{Delivery, Share},
    store::{self, Finished, Job, Limited, Save},
};

const TICK: Duration = Duration::from_millis(50);
const SAVE_INTERVAL: Duration = Duration::from_millis(250);
const SURVEY_INTERVAL: Duration = Duration::from_secs(1);
/// Replaces `SURVEY_INTERVAL` while a gate is closed.
const GATE_INTERVAL: Duration = Duration::from_millis(200);
const RECONNECT_WAIT: Duration = Duration::from_secs(1);
/// While all slots are taken, checks and urgent changes wait this long for others. A query costs more than its rows.
const LINGER: Duration = Duration::from_millis(10);
/// A request is sent only if the database has answered this recently. No restore is that quick.
const FRESH_FOR: Duration = Duration::from_millis(300);
/// While its window is full, a member does not poll. After this time, it pauses its partitions and polls again, so that
/// it takes part in rebalances. Pausing at once would discard the prefetched records.
const PAUSE_AFTER: Duration = Duration::from_secs(1);
/// After a freeze of this length, nothing is posted or stored until a survey has shown that the topics are the same.
/// The events stay in memory, because a process that is short of CPU seems to freeze all the time.
const FREEZE: Duration = Duration::from_secs(1);
/// The partitions start again if that survey has not succeeded this long after the freeze began. The group's session
/// ends then, so they may have another owner.
const LONG_FREEZE: Duration = Duration::from_secs(10);
const RECORDS_PER_POLL: usize = 500;

/// Receives until `stop`, or until a fatal error of librdkafka. A replay or a rename makes it cancel `stop` itself.
pub(crate) async fn run(
    clients: &Clients,
    options: &ConsumerOptions,
    reporter: &mut Reporter,
    stop: &CancellationToken,
) -> Result<(), Error> {
    let mut next = Some(ManualMember::new(&membership::kafka_options(clients.settings), options)?);
    while let Some(member) = next {
        Receiver::new(clients, &member, reporter, stop).run().await?;
        next = member.replace(stop).await;
    }
    Ok(())
}

struct Receiver<'a> {
    clients: &'a Clients,
    member: &'a ManualMember,
    reporter: &'a mut Reporter,
    stop: &'a CancellationToken,
    delivery: Delivery,
    partitions: Partitions<'a>,

    running: FuturesUnordered<BoxFuture<'a, Done>>,
    has_job: bool,
    has_dead_letters: bool,
    has_survey: bool,

    woke_at: Instant,
    freeze: Option<Freeze>,
    had_room_at: Instant,
    job_ended_at: Instant,
    surveyed_at: Instant,
    next_save: Instant,
    /// `None` after a job has failed, and until the next save has shown whether delivery is paused.
    permit: Option<Permit>,
    was_last_job_a_save: bool,
    is_stopping: bool,
    has_stop_reason: bool,
}

/// One or more freezes that no survey has followed yet.
#[derive(Clone, Copy)]
struct Freeze {
    began_at: Instant,
    ended_at: Instant,
}

/// What the latest save allows.
struct Permit {
    is_paused: bool,
    limited: Limited,
    /// The partitions that have started since then, and may be full too.
    uncounted: Vec<Partition>,
}

impl<'a> Receiver<'a> {
    fn new(
        clients: &'a Clients,
        member: &'a ManualMember,
        reporter: &'a mut Reporter,
        stop: &'a CancellationToken,
    ) -> Self {
        let now = Instant::now();
        Self {
            clients,
            member,
            reporter,
            stop,
            delivery: Delivery::new(clients.settings.policy()),
            partitions: Partitions::new(member),
            running: FuturesUnordered::new(),
            has_job: false,
            has_dead_letters: false,
            has_survey: false,
            woke_at: now,
            freeze: None,
            had_room_at: now,
            job_ended_at: now,
            surveyed_at: now,
            next_save: now,
            permit: None,
            was_last_job_a_save: false,
            is_stopping: false,
            has_stop_reason: false,
        }
    }

    /// Returns at `stop`, or when the member must be replaced. Requests in flight finish first.
    async fn run(mut self) -> Result<(), Error> {
        let mut outdated = pin!(self.member.until_outdated());
        let mut timer = pin!(sleep(Duration::ZERO));
        while !self.has_stopped() {
            let now = Instant::now();
            let wake_at = self.start_work(now).into();
            if timer.is_elapsed() || wake_at < timer.deadline() {
                timer.as_mut().reset(wake_at);
            }

            let can_poll = !self.is_stopping
                && (!self.delivery.queues.is_full() || now > self.had_room_at + PAUSE_AFTER);
            tokio::select! {
                record = self.member.receive(), if can_poll => self.receive(record?)?,
                Some(done) = self.running.next() => {
                    self.finish(done);
                    while let Some(Some(done)) = self.running.next().now_or_never() {
                        self.finish(done);
                    }
                }
                () = &mut outdated, if !self.is_stopping => self.is_stopping = true,
                () = &mut timer => {}
            }
            self.is_stopping |= self.stop.is_cancelled()
                || self.partitions.needs_new_member
                || self.member.is_denial_check_due();
        }

        self.follow_freeze(Instant::now());
        if self.permit.is_some() && self.freeze.is_none() {
            // A late commit would overtake the replayed events of its key. A replay refuses a key with a waiting event.
            if self.has_stop_reason {
                self.delivery.store_uncertain();
            }
            let save = self.save_job();
            let done = self.clients.run_job(save).await;
            self.finish(done);
        }
        Ok(())
    }

    fn stop_for_change(&mut self) {
        if !std::mem::replace(&mut self.has_stop_reason, true) {
            tracing::info!("leaving the group for a replay or a rename, once the requests have ended");
            self.stop.cancel();
        }
    }

    fn has_stopped(&self) -> bool {
        let needs_database = self.permit.is_some() && (self.has_job || self.delivery.has_checks());
        self.is_stopping && self.delivery.slots.requests() == 0 && !self.has_dead_letters && !needs_database
    }

    /// Takes the prefetched records too, so that they share a check.
    fn receive(&mut self, mut next: Option<Received>) -> Result<(), Error> {
        let deadline = Instant::now() + TICK;
        for count in 1.. {
            let Some(record) = next.take() else { break };
            self.partitions.receive(record, &mut self.delivery, &self.clients.settings.id_header);
            if count < RECORDS_PER_POLL && Instant::now() < deadline && !self.delivery.queues.is_full() {
                next = self.member.receive().now_or_never().transpose()?.flatten();
            }
        }
        Ok(())
    }

    /// Returns the time by which it must be called again.
    fn start_work(&mut self, now: Instant) -> Instant {
        self.partitions.follow_rebalance(&mut self.delivery);
        self.follow_freeze(now);
        let delay_end = self.delivery.advance_time(now);

        self.pause_partitions(now);
        self.start_requests(now);
        self.delivery.watch_starvation(self.partitions.gated_since().is_some(), now);
        self.start_dead_letters();
        self.start_survey(now);
        if let Some(job) = self.next_job(now) {
            self.has_job = true;
            self.was_last_job_a_save = matches!(job, Job::Save(_));
            self.running.push(self.clients.run_job(job).boxed());
        }

        let full = self.permit.as_ref().map_or(0, |permit| permit.limited.full);
        self.reporter.update(now, &mut self.delivery, &self.partitions, self.member, full);
        delay_end.map_or(now + TICK, |end| end.min(now + TICK))
    }

    fn follow_freeze(&mut self, now: Instant) {
        let ran_at = std::mem::replace(&mut self.woke_at, now);
        if now > ran_at + FREEZE {
            tracing::warn!("the process was frozen or short of CPU for a second; checking its topics again");
            let began_at = self.freeze.map_or(ran_at, |freeze| freeze.began_at);
            self.freeze = Some(Freeze { began_at, ended_at: now });
        }
        let Some(Freeze { began_at, ended_at }) = self.freeze else { return };

        // The result of a job can have waited in its socket, so only a new job shows that the database is the same.
        self.job_ended_at = self.job_ended_at.min(began_at);
        if now > began_at + LONG_FREEZE {
            self.partitions.deactivate_all(&mut self.delivery);
            self.freeze = None;
        } else if !self.has_job && self.partitions.are_surveyed_since(ended_at) {
            self.freeze = None;
        }
    }

    fn pause_partitions(&mut self, now: Instant) {
        if !self.delivery.queues.is_full() {
            self.had_room_at = now;
        }
        let permit =
            self.permit.as_ref().filter(|permit| !permit.is_paused && now <= self.had_room_at + PAUSE_AFTER);
        self.partitions.pause(|name| {
            permit
                .is_none_or(|permit| permit.limited.paused.contains(name) || permit.uncounted.contains(name))
        });
    }

    fn start_requests(&mut self, now: Instant) {
        let is_allowed = self.permit.as_ref().is_some_and(|permit| !permit.is_paused);
        if !is_allowed || self.is_stopping || now > self.job_ended_at + FRESH_FOR {
            return;
        }

        let mut batch = Batch::default();
        while let Some(request) =
            self.delivery.take_request(now, |event| batch.add(event, self.clients.settings))
        {
            self.running.push(self.clients.post(request, std::mem::take(&mut batch)).boxed());
        }
    }

    fn start_dead_letters(&mut self) {
        if self.has_dead_letters {
            return;
        }
        let letters = self.delivery.take_dead_letters();
        if !letters.is_empty() {
            self.has_dead_letters = true;
            self.running.push(self.clients.write_dead_letters(letters).boxed());
        }
    }

    fn start_survey(&mut self, now: Instant) {
        let newest = self.partitions.inactive_since().max();
        let gated_since = self.partitions.gated_since();
        let needed_since = newest.max(gated_since).max(self.freeze.map(|freeze| freeze.ended_at));
        let interval = if gated_since.is_some() { GATE_INTERVAL } else { SURVEY_INTERVAL };
        if !self.has_survey && (needed_since > Some(self.surveyed_at) || now > self.surveyed_at + interval) {
            self.has_survey = true;
            self.surveyed_at = Instant::now();
            self.running.push(self.clients.survey(self.surveyed_at, newest.is_some()).boxed());
        }
    }

    fn next_job(&mut self, now: Instant) -> Option<Job> {
        if self.has_job || self.freeze.is_some() {
            return None;
        }
        if now >= self.next_save {
            return Some(self.save_job());
        }
        self.permit.as_ref()?;

        let startable = self.partitions.startable();
        if !startable.is_empty() && !self.is_stopping {
            return Some(Job::Start(startable));
        }
        if !self.delivery.slots.has_free() && now < self.job_ended_at + LINGER {
            return None;
        }
        if self.delivery.has_urgent_changes() && !(self.was_last_job_a_save && self.delivery.has_checks()) {
            return Some(self.save_job());
        }
        Some(self.delivery.take_checks()).filter(|tickets| !tickets.is_empty()).map(Job::Check)
    }

    fn save_job(&mut self) -> Job {
        let partitions = self.partitions.prepare_save(&mut self.delivery);
        let changes = self.delivery.take_changes();
        self.reporter.log_unproved(&changes);

        let queues = &self.delivery.queues;
        let room =
            if self.is_stopping { Default::default() } else { Share::ALL.map(|share| queues.room(share)) };
        let has_closed_gate = self.partitions.gated_since().is_some();
        Job::Save(Box::new(Save {
            partitions,
            changes,
            loaded_rows: queues.loaded_rows(),
            room,
            has_closed_gate,
        }))
    }

    fn finish(&mut self, done: Done) {
        let now = Instant::now();
        self.partitions.follow_rebalance(&mut self.delivery);
        match done {
            Done::Answered(request, answer) => {
                self.delivery.answered(request, answer, now);
            }
            Done::DeadLettered(letters, acks) => {
                self.has_dead_letters = false;
                letters
                    .iter()
                    .zip(acks)
                    .for_each(|(letter, ack)| self.delivery.dead_lettered(&letter.ticket, ack));
            }
            Done::Surveyed(survey) => {
                self.has_survey = false;
                self.partitions.surveyed(survey, &mut self.delivery);
                if self.partitions.gated_since().is_some() {
                    self.next_save = now;
                }
            }
            Done::Database(Ok(finished)) => self.finish_job(finished, now),
            Done::Database(Err(error)) => {
                self.has_job = false;
                self.permit = None;
                if self.was_last_job_a_save {
                    self.delivery.changes_failed();
                }
                self.next_save = now + RECONNECT_WAIT;
                self.partitions.deactivate_all(&mut self.delivery);
                match error {
                    store::Error::Stopped => self.stop_for_change(),
                    error => self.reporter.database_failed(&error),
                }
            }
        }
    }

    fn finish_job(&mut self, finished: Finished, now: Instant) {
        self.has_job = false;
        self.job_ended_at = now;
        match finished {
            Finished::Started(started) => {
                self.next_save = now;
                for partition in started {
                    self.permit.iter_mut().for_each(|permit| permit.uncounted.push(partition.name.clone()));
                    self.partitions.activate(partition, &mut self.delivery);
                }
            }
            Finished::Checked { tickets, standings } => {
                tickets
                    .into_iter()
                    .zip(standings)
                    .for_each(|(ticket, standing)| self.delivery.checked(ticket, standing, now));
            }
            Finished::Saved(saved) => {
                self.next_save = now + SAVE_INTERVAL;
                self.permit = Some(Permit {
                    is_paused: saved.is_paused,
                    limited: saved.limited,
                    uncounted: Vec::new(),
                });
                saved.due.into_iter().for_each(|run| self.delivery.load(run));
                for (name, passed) in saved.offsets.iter().filter(|(_, passed)| !passed.is_empty()) {
                    self.member.store_offset(name, passed.end);
                }
                if let Some(stored) = &saved.all_offsets {
                    self.partitions.review_gates(stored, &mut self.delivery);
                }
                self.reporter.saved(now);
                if saved.must_stop {
                    self.stop_for_change();
                }
            }
        }
    }
}
