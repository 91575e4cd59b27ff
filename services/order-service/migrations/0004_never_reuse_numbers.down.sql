drop trigger check_order_numbers on orders;
drop function check_order_numbers();
drop function skip_order_numbers();
drop table order_numbering;
alter table orders drop column recovered;
