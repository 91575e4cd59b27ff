alter table inbox_watches drop column ignored_topics;
alter table inbox_consumers drop column problem, drop column problem_at;
