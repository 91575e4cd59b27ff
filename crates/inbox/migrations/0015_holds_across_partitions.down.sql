alter table dead_letter_waits drop column partition_count;
