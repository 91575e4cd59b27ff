drop table inbox_watches, inbox_cursors, inbox_missing;
