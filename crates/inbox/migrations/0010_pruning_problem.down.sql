alter table inbox_offsets drop column pruning_problem;
