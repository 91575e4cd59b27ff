alter table inbox_consumers drop column members;
