alter table inbox_offsets drop column first_partition_count;
alter table inbox_waiting drop column partition_count;
