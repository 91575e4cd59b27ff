alter table outbox_control drop column maintenance, drop column overdue, drop column overdue_at;
