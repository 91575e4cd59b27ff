alter table outbox_control
    add column maintenance jsonb null,
    add column overdue jsonb null,
    add column overdue_at timestamptz null;
