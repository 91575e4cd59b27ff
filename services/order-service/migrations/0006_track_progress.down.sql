drop table deadline_extensions;
alter table pipeline_probe drop column answered_at;
