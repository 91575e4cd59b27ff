alter table outbox_control drop column kafka_problem, drop column kafka_problem_at;
