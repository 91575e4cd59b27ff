drop function restore_check_passed();
drop function database_incarnation();
drop table restore_findings, recovered_events, restore_check;
