alter table outbox_control add column kafka_problem text null, add column kafka_problem_at timestamptz null;
