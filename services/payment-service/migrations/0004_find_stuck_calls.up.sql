-- For `brewctl status` and the console.
create index gateway_calls_stuck on gateway_calls (id) where state = 'stuck';
