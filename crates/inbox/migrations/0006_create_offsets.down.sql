drop table inbox_offsets;
